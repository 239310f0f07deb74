"""
An application with a cache, sessions and jobs, which checks every reply.

A *step* is a command with the check of its reply.  A *turn* is one pipeline with some
work of every kind.
"""

from __future__ import annotations

import hashlib
import random
import socket
from collections import Counter, deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count, cycle, islice
from typing import Any, TypeAlias

from twisted.trial.unittest import FailTest

from tests.process.redis_servers import REPLY_S, Address
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    encode_command,
    read_reply,
)

Step: TypeAlias = tuple[Sequence[str | bytes | int], Callable[[Any], object]]

SHORT_S, LONG_S = 1, 3600
"""The TTLs of keys that expire during a test, and of those that do not."""
VALUE_BYTES = 1000
TURN_JOBS, TURN_VISITS = 100, 10
SESSIONS, ORDERS, HOT = 200, 200, 10


def scattered(name: str) -> str:
    """Return a key that sorts among the keys of all other kinds."""
    return f"{hashlib.blake2b(name.encode(), digest_size=3).hexdigest()}:{name}"


def keys_of(kind: str, number: int) -> list[str]:
    """Return so many keys of one kind."""
    return [scattered(f"{kind}:{n}") for n in range(number)]


def whole_session(key: str) -> dict[bytes, bytes]:
    """Return the fields that a login writes; a visit changes only ``seen``."""
    return {name: name + key.encode() for name in (b"user", b"token", b"cart", b"lang")}


def step(*words: str | bytes | int, gives: object) -> Step:
    """Return a command that must have one reply."""
    return words, lambda reply: reply == gives


def unchecked(*words: str | bytes | int) -> Step:
    """Return a command that may have any reply but an error."""
    return words, lambda _: True


def login(key: str) -> list[Step]:
    """Return the steps that write a whole session."""
    fields = [word for pair in whole_session(key).items() for word in pair]
    return [unchecked("HSET", key, *fields), step("EXPIRE", key, LONG_S, gives=1)]


def is_present(key: str, reply: list[bytes]) -> bool:
    """
    Whether a reply to HGETALL shows a session.

    :raises FailTest: if the session is torn.
    """
    fields = dict(zip(reply[::2], reply[1::2], strict=True))
    fields.pop(b"seen", None)
    if reply and fields != whole_session(key):
        raise FailTest(f"the session {key} is torn: {reply}")
    return bool(reply)


class Pipelines:
    """A connection to a Redis port."""

    def __init__(self, at: Address) -> None:
        self._at = at
        self._socket = socket.create_connection(at, REPLY_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def close(self) -> None:
        """Close the connection, whatever is under way."""
        self._socket.close()

    def send(self, steps: Sequence[Step]) -> None:
        """Send commands, and return at once."""
        self._socket.sendall(b"".join([encode_command(*words) for words, _ in steps]))

    def receive(self, steps: Sequence[Step]) -> list[Any]:
        """
        Return the replies to the commands that were sent.

        :raises FailTest: if one is an error, or fails its check.
        """
        data, at, replies = b"", 0, list[Any]()
        while len(replies) < len(steps):
            try:
                reply, at = read_reply(data, at)
            except ValueError:
                if not (more := self._socket.recv(2**20)):
                    raise ConnectionResetError(f"{self._at} has closed") from None
                data, at = data[at:] + more, 0
            else:
                replies.append(reply)
        for (words, check), reply in zip(steps, replies, strict=True):
            parts = reply if isinstance(reply, list) else [reply]
            if any(isinstance(p, RefusedCommand) for p in parts) or not check(reply):
                raise FailTest(f"{words[:2]} at {self._at} got {reply!r:.300}")
        return replies

    def run(self, steps: Sequence[Step]) -> list[Any]:
        """Send commands, and return their checked replies."""
        self.send(steps)
        return self.receive(steps)

    def missing_sessions(self, keys: Sequence[str]) -> list[str]:
        """Return those of some sessions that are gone; fail if one is torn."""
        replies = self.run([unchecked("HGETALL", key) for key in keys])
        pairs = zip(keys, replies, strict=True)
        return [key for key, reply in pairs if not is_present(key, reply)]

    def count(self) -> int:
        """Return the number of keys, by DBSIZE."""
        return int(self.run([unchecked("DBSIZE")])[0])

    def scan(self) -> set[bytes]:
        """Return all keys, by SCAN."""
        cursor, found = b"0", set[bytes]()
        while True:
            [(cursor, keys)] = self.run([unchecked("SCAN", cursor, "COUNT", 200)])
            found.update(keys)
            if cursor == b"0":
                return found


class Application:
    """The work of one site, and what its client knows of the outcome."""

    def __init__(self, site: str, at: Address, *, overflows: bool) -> None:
        """:param overflows: whether its cache outlasts the test, and fills the cap."""
        self.site, self.overflows = site, overflows
        self.line = Pipelines(at)
        self.old_sessions = keys_of(f"session:old:{site}", SESSIONS // 2)
        """Made before the cut, so the other site has idle copies."""
        self.new_sessions = keys_of(f"session:new:{site}", SESSIONS // 2)
        self.shared_sessions = keys_of("session:shared", SESSIONS // 10)
        """In use at both sites."""
        self.sessions = self.old_sessions + self.new_sessions + self.shared_sessions
        self.orders = keys_of(f"order:{site}", ORDERS)
        """Plain values that are written once, after the cut."""
        self.queue, self.online = f"jobs:{site}", f"online:{site}"
        self.online_fields = deque[bytes]()
        self.short_keys = 0
        """How many keys were written with a short TTL."""
        self.hot = keys_of(f"hot:{site}", HOT)
        """Written before the cut, and then only read."""
        self._numbers, self._visitors = count(), cycle(enumerate(self.sessions))
        self._logged_out: list[str] = []
        self._pops = Counter[bytes]()
        """For each job that was pushed, how often it was popped."""
        self._last_popped = deque[bytes](maxlen=TURN_JOBS)
        self._excused: set[bytes] = set()

    def close(self) -> None:
        """Close the connection."""
        self.line.close()

    def connect(self, at: Address) -> None:
        """Go on at another node, or at one that has restarted."""
        self.line.close()
        self.line = Pipelines(at)

    def before_cut(self) -> None:
        """Write the keys that both sites have, with a backlog of jobs."""
        for key in self.old_sessions + self.shared_sessions:
            self.line.run(login(key))
        self.line.run([step("SET", key, key, gives="OK") for key in self.hot])
        self.line.run([self._push() for _ in range(TURN_JOBS)])
        # These may run on both sides: in the heal, a primary pops from its own copy.
        self._excused.update(self._pops)
        self.line.run([self._come() for _ in range(TURN_VISITS)])

    def after_cut(self) -> None:
        """Write the lasting keys that only this site has."""
        self.line.run([one for key in self.new_sessions for one in login(key)])
        self.line.run([step("SET", key, key, gives="OK") for key in self.orders])

    def turn(self, values: int, *, jobs: int = TURN_JOBS) -> list[Step]:
        """Return a turn that caches so many values; ``end_turn`` must follow it."""
        return [
            *self.cache(values),
            *self.reads(HOT),
            *self.visits(TURN_VISITS),
            *self.fields(TURN_VISITS),
            *self.rate_limits(TURN_VISITS),
            *self.jobs(jobs),
        ]

    def end_turn(self) -> None:
        """Log in the visitors whose sessions were evicted."""
        keys, self._logged_out = self._logged_out, []
        self.line.run([one for key in keys for one in login(key)])

    def cache(self, number: int) -> list[Step]:
        """Return SET EX of new keys."""
        ttl_s, value = LONG_S if self.overflows else SHORT_S, random.randbytes
        self.short_keys += 0 if self.overflows else number
        return [
            step("SET", self._key("cache"), value(VALUE_BYTES), "EX", ttl_s, gives="OK")
            for _ in range(number)
        ]

    def reads(self, number: int) -> list[Step]:
        """Return GET of the keys that every turn reads, so that LRU must keep them."""
        keys = islice(cycle(self.hot), number)
        return [step("GET", key, gives=key.encode()) for key in keys]

    def visits(self, number: int) -> list[Step]:
        """Return reads and renewals of sessions; every other session is written."""
        steps: list[Step] = []
        for place, key in islice(self._visitors, number):
            inside = [("HGETALL", key), ("HSET", key, "seen", str(next(self._numbers)))]
            steps += [
                step("MULTI", gives="OK"),
                *[step(*words, gives="QUEUED") for words in inside[: 1 + place % 2]],
                step("EXPIRE", key, LONG_S, gives="QUEUED"),
                (["EXEC"], partial(self._visited, key)),
            ]
        return steps

    def session_writes(self, number: int) -> list[Step]:
        """Return HSET of all fields of sessions that every visit writes."""
        return [login(key)[0] for key in islice(cycle(self.sessions[1::2]), number)]

    def fields(self, number: int) -> list[Step]:
        """Return HINCRBY of new fields of one hash, and HDEL of its oldest."""
        steps: list[Step] = []
        for _ in range(number):
            oldest = self.online_fields.popleft()
            steps += [self._come(), step("HDEL", self.online, oldest, gives=1)]
        return steps

    def rate_limits(self, number: int) -> list[Step]:
        """Return INCR and EXPIRE of new counters."""
        self.short_keys += number
        steps: list[Step] = []
        for key in [self._key("rate") for _ in range(number)]:
            steps += [step("INCR", key, gives=1), step("EXPIRE", key, SHORT_S, gives=1)]
        return steps

    def jobs(self, number: int) -> list[Step]:
        """Return RPUSH of new jobs, and as many LPOP."""
        pop: Step = ["LPOP", self.queue], self._popped
        return [*[self._push() for _ in range(number)], *[pop] * number]

    def send_before_kill(self) -> None:
        """Send jobs whose replies will not be read, and excuse the jobs in doubt."""
        self.line.send(self.jobs(TURN_JOBS))
        self._excused.update(self._last_popped)
        self._excused.update(job for job, pops in self._pops.items() if not pops)

    def wrong_jobs(self) -> dict[bytes, int]:
        """Drain the queue; return the pops of the jobs that did not have just one."""
        while self.line.run([(["LPOP", self.queue], self._popped)]) != [None]:
            pass
        return {
            job: pops
            for job, pops in self._pops.items()
            if pops != 1 and not (job in self._excused and pops <= 2)
        }

    def _key(self, kind: str) -> str:
        return scattered(f"{kind}:{self.site}:{next(self._numbers)}")

    def _push(self) -> Step:
        job = self._key("job").encode().ljust(100)
        self._pops[job] = 0
        return unchecked("RPUSH", self.queue, job)

    def _come(self) -> Step:
        self.online_fields.append(field := b"%d" % next(self._numbers))
        return step("HINCRBY", self.online, field, 1, gives=1)

    def _popped(self, job: bytes | None) -> bool:
        if job is not None and job in self._pops:
            self._pops[job] += 1
            self._last_popped.append(job)
        return job is None or job in self._pops

    def _visited(self, key: str, replies: list[Any]) -> bool:
        if is_present(key, replies[0]):
            return True
        self._logged_out.append(key)
        return self.overflows
