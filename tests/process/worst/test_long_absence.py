"""
Two sites with a cap work through a long partition; it costs them only disk space.

East has two replicas and west has one.  ``KVS_ABSENCE_JOBS`` says how many jobs both
run together; the cap grows with it, and each site writes five times the cap.

The *cost* of a kind of command is the CPU time that it takes at a site's primary,
relative to that of the client, whose work stays the same: the speed of the machine may
change.  Its two measurements must differ only in the length of the partition.  So
east's first primary is killed before the first, returns as a replica, and is killed
again halfway; west restarts after the second.

The application of each site checks every reply.  A *step* is a command with the check
of its reply.  A *turn* is one pipeline with some work of every kind.
"""

from __future__ import annotations

import contextlib
import hashlib
import math
import random
import socket
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count, cycle, islice
from pathlib import Path
from statistics import geometric_mean
from typing import Any, TypeAlias

from twisted.trial.unittest import FailTest

from tests.process.asking import status
from tests.process.cutting import CUTTABLE, CuttableCase
from tests.process.harness import MIB, NodeProcess, free_names, wait_serving, wait_until
from tests.process.redis_servers import REPLY_S, Address
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    encode_command,
    read_reply,
)

from .case import WorstCase, number_wanted

Step: TypeAlias = tuple[Sequence[str | bytes | int], Callable[[Any], object]]

SHORT_S, LONG_S = 1, 3600
"""The TTLs of keys that expire during a test, and of those that do not."""
VALUE_BYTES = 1000
TURN_JOBS, TURN_VISITS = 100, 10
SESSIONS, ORDERS, HOT = 200, 200, 10
JOBS = number_wanted("KVS_ABSENCE_JOBS", 200_000)
CAP = max(2 * 10**6, 40 * JOBS)
"""At least so much that the sessions take a small part of it."""
CAP_VALUES = CAP // VALUE_BYTES
TURNS = max(50, JOBS // (2 * TURN_JOBS))
"""At least so many that a turn writes a small part of the cap."""
TURN_VALUES = math.ceil(5 * CAP_VALUES / TURNS)
TURN_S = 4 * SHORT_S * TURN_VALUES / CAP_VALUES
"""The least time for a turn: a cache that expires takes a quarter of the cap."""
GROWTH_MAX = 1.3
ROUNDS, ROUND_COMMANDS = 12, 100
"""Noise only adds CPU time, so the cost is the least of several short rounds."""
TICK_S = 0.01
TRIES = 2
"""A neighbour can slow the processor for all rounds of a measurement."""
FILES_MAX = CAP + max(CAP, 64 * MIB)
"""What operators are told to plan; most of it is for the write-ahead log."""
STORE_MAX, EXPIRED_KEY_BYTES = 2 * CAP + 4 * MIB, 300
"""Limits without that log: the data with free pages, and the mean for the small row
that an expired key leaves, a whole counter or a freed value, with its indexes."""
FREED_S = 8.0
"""An expired value is hidden from listings, and a large one freed, within this time.
Until then it costs CPU time, however short the partition is."""
HEAL_S = 240.0

Costs: TypeAlias = dict[tuple[str, str], float]
"""For a round, by site and kind of command."""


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


def cpu_s(node: NodeProcess) -> float:
    """Return the CPU time of all threads of a node; ``stat`` counts only in 10 ms."""
    # The kernel adds the time of a thread that is still running only at a tick.
    time.sleep(TICK_S)
    threads = Path(f"/proc/{node.pid}/task").glob("*/schedstat")
    return sum(int(one.read_text().split()[0]) for one in threads) / 1e9


def primary_of(site: str, node: NodeProcess) -> str | None:
    """Return the name of a site's primary, as a node sees it."""
    name: str | None = status(node.name)["sites"].get(site, {}).get("primary")
    return name


def files_bytes(node: NodeProcess, *, log: bool = True) -> int:
    """Return the size of a node's files, with or without the write-ahead log."""
    size = 0
    for file in Path(node.settings["KVS_DATA_DIR"]).iterdir():
        with contextlib.suppress(FileNotFoundError):
            size += file.stat().st_size if log or "-wal" not in file.name else 0
    return size


def level_kinds(app: Application) -> dict[str, Callable[[], object]]:
    """Return a round of each kind of command that adds no key."""
    run = app.line.run
    return {
        "SCAN": app.line.scan,
        "DBSIZE": lambda: run([unchecked("DBSIZE")]),
        "GET": lambda: run(app.reads(5 * ROUND_COMMANDS)),
        "HSET": lambda: run(app.session_writes(ROUND_COMMANDS)),
        "HINCRBY, HDEL": lambda: run(app.fields(ROUND_COMMANDS)),
        "RPUSH, LPOP": lambda: run(app.jobs(ROUND_COMMANDS)),
    }


def adding_kinds(app: Application) -> dict[str, Callable[[], object]]:
    """Return a round of each kind of command that adds keys."""
    run = app.line.run
    return {
        "SET EX": lambda: run(app.cache(ROUND_COMMANDS // 2)),
        "INCR, EXPIRE": lambda: run(app.rate_limits(ROUND_COMMANDS)),
    }


class LongAbsenceTests(CuttableCase, WorstCase):
    """The link is cut, a replica of east dies, west restarts, and the link returns."""

    def setUp(self) -> None:
        """Start the two sites."""
        super().setUp()
        ports = self.prepare_nodes(
            free_names(3),
            command=CUTTABLE,
            KVS_DATA_BYTES_MAX=str(CAP),
            KVS_EVICTION_POLICY="allkeys-lru",
            KVS_VALUE_BYTES_MAX="1mb",
        )
        self.ports: dict[NodeProcess, Address] = dict(
            zip(self.nodes, ports, strict=True)
        )
        for node, site in zip(self.nodes, ("east", "east", "west"), strict=True):
            node.settings["KVS_SITE"] = site
        self.idle_sessions = keys_of("session:idle", SESSIONS)
        self.largest = dict.fromkeys(self.nodes, 0)
        self.start_prepared()
        first, second, self.lone = self.nodes

        def east_primary() -> str | None:
            named = {primary_of("east", node) for node in self.nodes}
            return named.pop() if len(named) == 1 else None

        self.mortal = self.named(wait_until("east has a primary", east_primary))
        self.survivor = second if self.mortal is first else first
        self.settle("east", self.mortal)
        self.settle("west", self.lone)

    def test_expiring_cache(self) -> None:
        """While the live keys fit, none is evicted, and no command gets slower."""
        growth = self.partition(overflows=False)
        self.assert_nothing_evicted(self.survivor, self.lone)
        self.heal()
        for node in self.nodes:
            with contextlib.closing(Pipelines(self.ports[node])) as line:
                line.run([step("READONLY", gives="OK")])
                sessions = self.east.sessions + self.west.sessions
                sessions += self.idle_sessions
                self.assertEqual(line.missing_sessions(sessions), [])
                orders = self.east.orders + self.west.orders
                line.run([step("GET", key, gives=key.encode()) for key in orders])
        self.assert_nothing_evicted(*self.nodes)
        self.assert_recovered()
        self.assert_level(growth)

    def test_overflowing_cache(self) -> None:
        """East's cache evicts only whole keys, and none that west has renewed."""
        growth = self.partition(overflows=True)
        self.assertGreater(status(self.survivor.name)["data"]["evicted_keys"], 0)
        self.assert_nothing_evicted(self.lone)
        # With room for west's keys, LRU has no right to evict them after the heal.
        cached = sorted(key for key in self.east.line.scan() if b":cache:" in key)
        self.east.line.run([unchecked("DEL", key) for key in cached[::3]])
        # East has evicted its idle copies of these, and a read is no renewal.
        self.west.hot = []
        self.heal()
        dropped = sum(status(one.name)["data"]["dropped_writes"] for one in self.nodes)
        for node in self.nodes:
            with contextlib.closing(Pipelines(self.ports[node])) as line:
                line.run([step("READONLY", gives="OK")])
                line.missing_sessions(self.east.sessions + self.idle_sessions)
                self.assertEqual(line.missing_sessions(self.west.sessions), [])
                orders = line.run([unchecked("GET", key) for key in self.west.orders])
                # The filter of evicted keys has false positives: rare, and counted.
                self.assertLessEqual(orders.count(None), min(dropped, ORDERS // 50))
        self.assert_recovered()
        self.assert_level(growth)

    def partition(self, *, overflows: bool) -> Costs:
        """Work through the partition; return by what factor each cost has grown."""
        self.east = Application("east", self.ports[self.mortal], overflows=overflows)
        self.west = Application("west", self.ports[self.lone], overflows=False)
        self.primaries = {self.east: self.survivor, self.west: self.lone}
        self.east.line.run([one for key in self.idle_sessions for one in login(key)])
        for app in self.primaries:
            self.addCleanup(app.close)
            app.before_cut()
        wait_until("the replicas agree", self.agree, HEAL_S)
        self.cut_off(self.lone)
        self.settle("east", self.mortal, without=self.lone)
        self.settle("west", self.lone, without=self.mortal)
        for app in self.primaries:
            app.after_cut()
        self.kill_primary()
        self.wait_for_absence()
        if overflows:
            # The cache is full at the start too, so that SET evicts both times.
            for _ in range(30):
                self.east.line.run(self.east.turn(CAP_VALUES // 25, jobs=1))
                self.east.end_turn()
        keys = self.count_keys()
        start = self.measure()

        self.start(self.mortal)
        self.mortal.ready()
        wait_serving(self.mortal.name)
        self.work(TURNS // 2)
        if not overflows:
            self.assert_nothing_evicted(self.mortal)
        self.kill(self.mortal)
        self.settle("east", self.survivor, without=self.mortal)
        self.work(TURNS - TURNS // 2)
        growth = self.measure_growth(start, keys)

        self.assert_nothing_evicted(self.lone)
        self.stop(self.lone)
        self.start(self.lone)
        self.settle("west", self.lone)
        self.west.connect(self.ports[self.lone])
        self.work(TURNS // 20)
        return growth

    def settle(
        self, site: str, primary: NodeProcess, *, without: NodeProcess | None = None
    ) -> None:
        """Wait for the end of a failover: a node is the primary, and runs a queue."""

        def has_ended() -> bool:
            if primary_of(site, primary) != primary.name:
                return False
            if without is not None and without.name in status(primary.name)["alive"]:
                return False
            with contextlib.closing(Pipelines(self.ports[primary])) as line:
                with contextlib.suppress(FailTest):
                    line.run([unchecked("RPUSH", site, 1), unchecked("LPOP", site, 99)])
                    return True
                return False

        primary.ready()
        wait_until(f"{primary.name} is the primary of {site}", has_ended)

    def kill_primary(self) -> None:
        """Kill east's primary in the midst of jobs, and wait for the failover."""
        self.east.send_before_kill()
        # Long enough to begin them.
        time.sleep(0.005)
        self.kill(self.mortal)
        self.settle("east", self.survivor, without=self.mortal)
        self.east.connect(self.ports[self.survivor])

    def wait_for_absence(self) -> None:
        """Wait until both sites report that the other blocks compaction."""

        def is_noticed() -> bool:
            pairs = (self.survivor, self.lone), (self.lone, self.survivor)
            return all(
                other.name in status(one.name)["compaction"]["blocked_s"]
                for one, other in pairs
            )

        wait_until("compaction is blocked", is_noticed, HEAL_S)

    def work(self, turns: int, *, values: int = TURN_VALUES) -> None:
        """Run turns at both sites at the same time."""
        for _ in range(turns):
            until = time.monotonic() + TURN_S
            sent = {app: app.turn(values) for app in self.primaries}
            for app, steps in sent.items():
                app.line.send(steps)
            for app, steps in sent.items():
                app.line.receive(steps)
                app.end_turn()
            self.note_files()
            time.sleep(max(0, until - time.monotonic()))

    def note_files(self) -> None:
        """Keep the greatest size of each node's files in ``largest``."""
        for node in self.nodes:
            self.largest[node] = max(self.largest[node], files_bytes(node))

    def count_keys(self) -> list[int]:
        """Let the keys with a short TTL expire; return how many each site has left."""
        time.sleep(SHORT_S + FREED_S)
        counts = [app.line.run([unchecked("DBSIZE")])[0] for app in self.primaries]
        self.assertEqual(counts, [len(app.line.scan()) for app in self.primaries])
        return counts

    def measure(self) -> Costs:
        """Return the costs; the kinds take turns, so that noise spares some rounds."""
        costs: Costs = {}
        own: Costs = {}
        for kinds in level_kinds, adding_kinds:
            for _ in range(ROUNDS):
                for app, node in self.primaries.items():
                    after = cpu_s(node)
                    for kind, run in kinds(app).items():
                        began = time.thread_time()
                        run()
                        own_s = time.thread_time() - began
                        before, after, name = after, cpu_s(node), (app.site, kind)
                        costs[name] = min(after - before, costs.get(name, math.inf))
                        own[name] = min(own_s, own.get(name, math.inf))
                    # LRU must see that the keys of the application are still in use.
                    app.line.run(app.turn(0, jobs=1))
                    app.end_turn()
        unit_s = geometric_mean(own.values())
        return {name: seconds / unit_s for name, seconds in costs.items()}

    def measure_growth(self, start: Costs, keys: list[int]) -> Costs:
        """Return the costs now, each divided by that at the start."""
        end = dict.fromkeys(start, math.inf)
        for _ in range(TRIES):
            for app, old, new in zip(
                self.primaries, keys, self.count_keys(), strict=True
            ):
                self.assertLessEqual(abs(new - old), old // 10 if app.overflows else 0)
            end = {name: min(end[name], now) for name, now in self.measure().items()}
            growth = {name: end[name] / start[name] for name in start}
            if max(growth.values()) <= GROWTH_MAX:
                break
        for (site, kind), factor in sorted(growth.items()):
            print(
                f"{site} {kind}: {start[site, kind]:.1f} at first, times {factor:.2f}"
            )
        return growth

    def heal(self) -> None:
        """Join the sites under load, start the dead replica, and let all compact."""
        for app, node in self.primaries.items():
            size = files_bytes(node, log=False)
            print(f"{app.site}: {size:,} bytes after {app.short_keys:,} expired keys")
            self.assertLess(size, STORE_MAX + EXPIRED_KEY_BYTES * app.short_keys)
        began = time.monotonic()
        self.cut_off(None)
        self.start(self.mortal)
        self.work(TURNS // 20, values=0)
        self.mortal.ready()
        wait_until("the replicas agree", self.agree, HEAL_S)
        print(f"the heal and its compaction took {time.monotonic() - began:.0f} s")

    def agree(self) -> bool:
        """Whether all nodes have the same data, below the cap and compacted."""
        # Not too often: a status takes CPU time from compaction.
        time.sleep(0.2)
        self.note_files()
        found = [status(node.name) for node in self.nodes]
        return all(
            one["standing"] == "serving"
            and one["version_vector"] == found[0]["version_vector"]
            and one["data"]["bytes"] == found[0]["data"]["bytes"] <= CAP
            and not one["data"]["tombstone_bytes"]
            for one in found
        )

    def assert_nothing_evicted(self, *nodes: NodeProcess) -> None:
        """These nodes have evicted no key since their start."""
        for node in nodes:
            self.assertEqual(status(node.name)["data"]["evicted_keys"], 0, node.name)

    def assert_recovered(self) -> None:
        """Each job has run once, no deleted field is back, and the files shrink."""
        for app in self.primaries:
            self.assertEqual(app.wrong_jobs(), {})
            [fields] = app.line.run([unchecked("HKEYS", app.online)])
            self.assertCountEqual(fields, app.online_fields)
        short_keys = self.east.short_keys + self.west.short_keys
        for node in self.nodes:
            found = status(node.name)
            self.assertEqual(found["hash_mismatches"], 0)
            self.wait_for_files(node, 2 * found["data"]["bytes"] + MIB)
            largest, now = self.largest[node], files_bytes(node)
            print(f"the files of {node.name}: at most {largest:,} bytes, now {now:,}")
            self.assertLess(largest, FILES_MAX + EXPIRED_KEY_BYTES * short_keys)

    def wait_for_files(self, node: NodeProcess, size: int) -> None:
        """Wait until the files of a node have shrunk below a size."""
        what = f"the files of {node.name} shrink below {size:,} bytes"
        wait_until(what, lambda: files_bytes(node) < size, HEAL_S)

    def assert_level(self, growth: Costs) -> None:
        """No cost has grown too much; checked last, so that it hides no other fault."""
        grown = {name: round(f, 2) for name, f in growth.items() if f > GROWTH_MAX}
        self.assertEqual(grown, {})
