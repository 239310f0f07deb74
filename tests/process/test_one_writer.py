"""
Without concurrent writes, a cluster answers as Redis does, wherever each command goes.

Each command of a history goes to a drawn node and port.  The histories take turns, so
that all of them span the same orderly restarts and compactions.

``KVS_ORACLE_SEED`` chooses other histories.  ``KVS_ORACLE_SEARCH_S`` tries new seeds
until all processes together have used so many seconds of CPU time.
"""

from __future__ import annotations

import json
import os
import random
import re
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Any

from tests.process.asking import Answer, ask, get, status
from tests.process.harness import free_names, start_all, wait_until
from tests.process.one_writer import KEYS, LISTS, OneWriter
from tests.process.oracle_case import Line
from tests.process.redis_servers import SEED, Address, RedisServersCase
from twisted_kvs.core.causality import leq

SEARCH_S = float(os.environ.get("KVS_ORACLE_SEARCH_S", "0"))
HISTORIES, STEPS = 16, 20
"""Each history has so many steps between two events."""
STALL_S = 0.4
"""After this time a command may run without the writes before it (R14, R30)."""
_AROUND_EVENTS = (
    ("push list elements ; read", "insert ; edit"),
    ("push list elements ; read ; insert", "edit"),
    ("push list elements ; read ; DEL list", "push list elements ; LTRIM list few -1"),
)
_READS = re.compile(r"[LXZ]RANGE|[LX]LEN|LINDEX|LPOS|SORT_RO|XREAD|XPENDING|(HM)?GET")
_SCRIPT = """
local replies = {}
for at, words in ipairs(cjson.decode(ARGV[1])) do
    local reply = redis.pcall(unpack(words))
    replies[at] = type(reply) == 'table' and reply.err and 'error' or reply
end
return replies
"""


class Disturbed(Exception):
    """The machine was so busy that a node has given up the order of commands."""


def _plain(reply: tuple[str, Any]) -> Any:
    """Return a reply as the HTTP port shows it; an error begins with a minus."""
    mark, content = reply
    if mark == "-":
        if str(content).startswith(("UNKNOWN", "TRYAGAIN")):
            raise Disturbed(content)
        return f"-{content}"
    if isinstance(content, list):
        return list(map(_plain, content))
    return content.decode() if isinstance(content, bytes) else content


def _send(line: Line, *commands: list[str]) -> list[Any]:
    pipeline = [[word.encode() for word in words] for words in commands]
    return list(map(_plain, line.ask(pipeline)))


def _as_plain(result: object) -> object:
    """``Line`` has -1 for null."""
    if isinstance(result, list):
        return list(map(_as_plain, result))
    return "-1" if result is None else result


class History:
    """One client, which takes its session along from node to node."""

    def __init__(self, name: str, redis: Line, lines: dict[str, Line]) -> None:
        """:param lines: a connection to each node that runs, by the node's name."""
        self._redis, self._lines, self._rng = redis, lines, random.Random(name)
        self.writer = OneWriter(self._rng, f"{name}:")
        self._home = self._rng.choice(sorted(lines))
        self._stays = self._rng.choice((0, 0.7, 1))
        self._payload, self._slowest_s = "", 0.0
        self._told: list[str] = []
        self.difference, self.is_disturbed = "", False

    def note(self, text: str) -> None:
        self._told.append(re.sub(r"\.{9,}", "...", text))

    def run(self, steps: int, *, singly: bool = False) -> None:
        """Go on until the first difference; ``singly``: with one command a step."""
        for _ in range(steps):
            if not (self.difference or self.is_disturbed):
                try:
                    self._step(1 if singly else self._rng.choice((1, 1, 1, 1, 2, 4)))
                except Disturbed:
                    self.is_disturbed = True

    def _step(self, size: int) -> None:
        rng, prefix = self._rng, self.writer.prefix
        node, other = rng.choices(sorted(self._lines), k=2)
        if rng.random() < self._stays and self._home in self._lines:
            node = self._home
        commands = [self.writer.draw() for _ in range(size)]
        names = [words[0] for words in commands]
        way = rng.choice(("plain", "READONLY", "READONLY", "HTTP", "MULTI", "EVAL"))
        self.note(f"{way} at {node}: {'; '.join(map(' '.join, commands))}")
        if way == "MULTI":
            commands = [["MULTI"], *commands, ["EXEC"]]
        elif way == "EVAL" and "BRPOP" not in names:
            keys = [prefix + key for key in KEYS]
            commands = [["EVAL", _SCRIPT, str(len(keys)), *keys, json.dumps(commands)]]
        expected, began = _send(self._redis, *commands), time.monotonic()
        # Over HTTP, an error would discard the other commands.
        if way == "HTTP" and not any(re.match("-[A-Z]", str(one)) for one in expected):
            found = self._post(node, commands)
        else:
            found = self._ask(node, commands, readonly=way == "READONLY")
        self._slowest_s = max(self._slowest_s, time.monotonic() - began)
        self._compare(found, expected)
        if not all(map(_READS.fullmatch, names)):
            self._check_lists(other)

    def _ask(self, node: str, commands: list[list[str]], *, readonly: bool) -> object:
        line = self._lines[node]
        if self._payload and _send(line, ["KVS.SESSION", self._payload]) != [1]:
            raise Disturbed
        mode = "READONLY" if readonly else "READWRITE"
        _, *found, self._payload = _send(line, [mode], *commands, ["KVS.SESSION"])
        return found

    def _post(self, node: str, commands: list[list[str]]) -> object:
        body = json.dumps({"commands": commands, "causal_payload": self._payload})
        kind = {"Content-Type": "application/json"}
        answer = ask(node, "POST", "/v1/commands", body=body.encode(), headers=kind)
        fields = _fresh(answer).fields
        self._payload = fields.get("causal_payload", "")
        return _as_plain(fields.get("results", fields))

    def _check_lists(self, node: str) -> None:
        for name in LISTS:
            read = ["LRANGE", key := self.writer.prefix + name, "0", "-1"]
            [expected] = _send(self._redis, read)
            is_peeked = self._rng.random() < 0.1
            if isinstance(expected, list) and expected != self.writer.lists[name]:
                self.writer.lists[name] = expected
                if is_peeked:
                    # Without the session, this may show an earlier state.
                    self.note(f"another client at {node}: READONLY; LRANGE {key}")
                    _send(self._lines[node], ["READONLY"], read)
                # Unlike LRANGE, GET leaves no record that would replace the client's.
                answer = _fresh(get(node, key, self._payload))
                if answer.status == 413:
                    self._compare(answer.headers["kvs-length"], str(len(expected)))
                else:
                    self._compare(answer.fields.get("value", []), expected)

    def _compare(self, found: object, expected: object) -> None:
        if found != expected and not self.difference:
            if self._slowest_s > STALL_S:
                raise Disturbed
            self.note(f"the cluster: {found}\nbut Redis:   {expected}")
            self.difference = "\n".join(self._told[-2 * STEPS :])


def _fresh(answer: Answer) -> Answer:
    if answer.status in (503, 504) or answer.stale:
        raise Disturbed
    return answer


class OneWriterTests(RedisServersCase):
    """Three replicas and a proxy, beside a Redis."""

    def test_same_replies(self) -> None:
        """Neither a read at another replica nor an orderly restart changes a reply."""
        redis = self.start_redis(*free_names(1))
        differences = [one for seed in _seeds() for one in self.compare(seed, redis)]
        self.assertEqual(len(differences), 0, "\n\n".join(differences[:3]))

    def compare(self, seed: int, redis_at: Address) -> list[str]:
        """Run the histories of one seed in a new cluster; return where they differ."""
        names, rng = free_names(4), random.Random(seed)
        ports = self.prepare_nodes(names, KVS_DRAIN_S="0.2")
        lines: dict[str, Line] = {}
        with ExitStack() as stack:

            def start(*started: str) -> None:
                start_all(map(self.named, started))
                wait_until("all nodes agree", lambda: _agree(names))
                for name in started:
                    line = Line(ports[names.index(name)])
                    lines[name] = stack.enter_context(closing(line))

            def run(event: str) -> None:
                for one in histories:
                    one.note(event)
                    one.run(STEPS)
                    # The next event falls between a read and the use of an index.
                    before, after = rng.choice(_AROUND_EVENTS)
                    one.writer.plan(f"{before} ; {after}")
                    one.run(before.count(";") + 1, singly=True)

            start(*names)
            redis = stack.enter_context(closing(Line(redis_at)))
            histories = [History(f"{seed}-{n}", redis, lines) for n in range(HISTORIES)]
            run("the cluster has started")
            for name in status(names[0])["primary"], rng.choice(names):
                _wait_compacted(names[:3])
                self.named(name).stop()
                del lines[name]
                wait_until("the others agree", lambda: _agree(sorted(lines)))
                run(f"{name} has stopped")
                start(name)
                run(f"{name} has started")
        self._discard_nodes()
        differences = [one.difference for one in histories if one.difference]
        disturbed = sum(one.is_disturbed for one in histories)
        print(f"seed {seed}: {len(differences)} differ, {disturbed} ended by a stall")
        self.assertLess(disturbed, HISTORIES, "the machine is too busy")
        return [f"KVS_ORACLE_SEED={seed}\n{one}" for one in differences]


def _seeds() -> Iterator[int]:
    if not SEARCH_S:
        yield SEED
    # This includes the nodes that have ended.
    while sum(os.times()[:4]) < SEARCH_S:
        yield random.SystemRandom().randrange(10**9)


def _agree(names: list[str]) -> bool:
    """Return whether the running nodes have three replicas, and one primary."""
    states = list(map(status, names))
    primaries = {one["primary"] for one in states}
    return (
        all(one["alive"] == names and one["replicas"] == names[:3] for one in states)
        and all(one["standing"] == "serving" for one in states[:3])
        and len(primaries) == 1
        and primaries <= {*names}
    )


def _wait_compacted(replicas: list[str]) -> None:
    """Wait until the replicas have dropped the deleted keys, and then their seals."""

    def is_done(name: str) -> bool:
        state = status(name)
        return not state["unfolded"] and leq(state["version_vector"], state["floor"])

    wait_until("compaction is done", lambda: all(map(is_done, replicas)))
