"""
One sick node of three, and clients at the two healthy ones.

Nothing here knows the simulator's excuses: each reply and its time are recorded.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple

import msgspec
from twisted.internet.defer import (
    Deferred,
    ensureDeferred,
    gatherResults,
    maybeDeferred,
)
from twisted.internet.task import deferLater
from twisted.python.monkey import MonkeyPatcher

from twisted_kvs.core.errors import DiskFull, KVSError, StoreLocked
from twisted_kvs.core.names import parse_name
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.settings import Settings
from twisted_kvs.simulation.world import disk
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.simulation.world.network import NAT
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
)
from twisted_kvs.storage.sqlite.tables.schema import BUSY_MS
from twisted_kvs.web.answers import Answers

PRIMARY, SUCCESSOR, LAST = ROLES = range(3)
"""The nodes, by their places in the failover order."""
SICK_S, PAUSE_S, STOP_AFTER_S = 6.0, 0.9, 0.5
ROUND_S = 0.03
"""The fault strikes at a drawn moment within this time, while the first requests of
all clients are under way."""
LAST_ROUND = 99
CLOSED = "the node has closed the connection"


class Case(NamedTuple):
    """What happens to a cluster."""

    fault: str
    sick: int
    stopped: int | None
    """The healthy node that is stopped in order, soon after the fault."""
    early: bool
    k: int = 3


class Remark(NamedTuple):
    """An error or a wrong reply."""

    kind: str
    round: int
    text: str


class Trial:
    """Runs one case.  Each client works in rounds, with a pause after each."""

    def __init__(self, case: Case, seed: int) -> None:
        self.case = case
        settings = Settings(redis_commit_ms=50 * case.early, majority_keys=("vote*",))
        self.cluster = cluster = SimulatedCluster(seed, k=case.k, settings=settings)
        self.clock = cluster.clock
        cluster.start(parse_name(f"10.0.0.{n}:8080") for n in range(1, 4))
        cluster.advance(1.5)
        self.processes = sorted(
            cluster.processes, key=lambda one: one.node.primary_order.place or math.inf
        )
        self.healthy = [n for n in ROLES if n not in (case.sick, case.stopped)]
        self.took_s: dict[str, float] = defaultdict(float)
        """The longest wait for a reply, by the kind of request."""
        self.wrong: list[Remark] = []
        self.errors: list[Remark] = []
        self._granted: dict[object, int] = {}
        """The round in which each lock or number was granted."""
        self._lines: dict[object, SimulatedRedisClient] = {}
        self._waiting: dict[SimulatedRedisClient, Deferred[object]] = {}

    def run(self) -> Trial:
        """Let the clients work for ``SICK_S``, and wait for their last replies."""
        works = [self._http, self._connect, self._write, self._count, self._lock]
        works += [self._pop, self._vote] if self.case.stopped is None else [self._pop]
        clients = [(work, at) for work in works for at in self.healthy]
        self._wait([self._ask("write", 0, self.healthy[0], "SET", "old", 1)])
        self._wait([work(at, 0) for work, at in clients])
        self.cluster.advance(0.2)
        self.clock.callLater(self.cluster.rng.uniform(0, ROUND_S), self._strike)
        refusal = StoreLocked if self.case.fault == "locked" else DiskFull
        with MonkeyPatcher((disk, "DiskFull", refusal)):
            self._wait([self._repeat(work, at) for work, at in clients])
        return self

    def _strike(self) -> None:
        sick, faults = self.processes[self.case.sick], self.cluster.network.faults
        inward = {(one.name, sick.name) for one in self.processes if one is not sick}
        match self.case.fault:
            case "full":
                sick.disk.full = True
            case "stalled":
                sick.disk.delay_s = 100, 100
            case "locked":
                sick.disk.full, sick.disk.delay_s = True, (BUSY_MS / 1000,) * 2
            case "paused":
                self.cluster.pause(sick)
            case "killed":
                self.cluster.kill(sick.name)
            case "deaf":
                faults.cuts |= inward
            case "mute":
                faults.cuts |= {(to, other) for other, to in inward}
            case "undiallable":
                faults.cuts |= inward
                faults.causes = dict.fromkeys(inward, NAT)
            case unknown:
                raise ValueError(unknown)
        if self.case.stopped is not None:
            self.clock.callLater(STOP_AFTER_S, self._stop, self.case.stopped)

    def _stop(self, at: int) -> None:
        cluster, process = self.cluster, self.processes[at]
        stopped = cluster.stop(process, drains=False)
        stopped.addCallback(
            lambda _: self.clock.callLater(0, cluster.kill, process.name)
        )

    def _wait(self, works: list[Coroutine[Any, Any, object]]) -> None:
        running = gatherResults(list(map(ensureDeferred, works)), consumeErrors=True)

        def look() -> bool:
            for line in [line for line in self._waiting if line.is_readable()]:
                replies = line.received() or [RefusedCommand(CLOSED)]
                self._waiting.pop(line).callback(*replies)
            return running.called

        assert self.cluster.advance(SICK_S + 20, until=look), "a request got no reply"
        self.cluster.wait(running)

    async def _repeat(self, work: Callable[..., Any], at: int) -> None:
        """Work in rounds; the last one begins after ``SICK_S``."""
        until, number = self.clock.seconds() + SICK_S, 1
        while self.clock.seconds() < until:
            await work(at, number)
            await deferLater(self.clock, PAUSE_S)
            number += 1
        await work(at, LAST_ROUND)

    async def _timed(self, kind: str, number: int, asking: Deferred[Any]) -> Any:
        began = self.clock.seconds()
        try:
            reply = await asking
        except KVSError as error:
            reply = error
        if number:
            self.took_s[kind] = max(self.took_s[kind], self.clock.seconds() - began)
        if isinstance(reply, Exception):
            self.errors.append(Remark(kind, number, str(reply)))
        return reply

    async def _ask(self, kind: str, number: int, at: int, *words: str | int) -> object:
        """Send a command over the connection that has sent the like before."""
        which = at, words[0], str(words[1]).rstrip("0123456789")
        line = self._lines.pop(which, None)
        if line is None or line.closed:
            line = SimulatedRedisClient(self.cluster, self.processes[at].ports.redis)
        line.send(*words)
        self._waiting[line] = Deferred()
        reply = await self._timed(kind, number, self._waiting[line])
        self._lines[which] = line
        return reply

    def _expect(self, kind: str, number: int, reply: object, right: object) -> None:
        if reply != right and not isinstance(reply, Exception):
            self.wrong.append(Remark(kind, number, f"{reply!r}, not {right!r}"))

    def _grant(self, number: int, *what: object) -> None:
        if what in self._granted:
            self.wrong.append(Remark("decision", self._granted[what], f"{what} twice"))
        self._granted[what] = number

    def _other(self, at: int) -> int:
        return self.healthy[self.healthy.index(at) - 1]

    # One round of each client.

    async def _http(self, at: int, number: int) -> None:
        """Write, and read in the same session at the other node."""
        here, there = self.processes[at].node, self.processes[self._other(at)].node
        putting = Answers(here).put(f"web{at}", b"%d" % number, EMPTY_PAYLOAD)
        if isinstance(put := await self._timed("http", number, putting), Exception):
            return
        payload = there.payloads.decode(dict(put.headers)["KVS-Causal-Payload"])
        getting = maybeDeferred(Answers(there).get, f"web{at}", payload)
        got = await self._timed("http", number, getting)
        found = msgspec.json.decode(got.body).get("value")
        stale = dict(got.headers).get("KVS-Stale")
        self._expect("http", number, (found, stale), (number, None))

    async def _connect(self, at: int, number: int) -> None:
        """Read over a new connection, whose first read asks all members."""
        self._lines.pop((at, "GET", "old"), None)
        found = await self._ask("read", number, at, "GET", "old")
        self._expect("read", number, found, b"1")

    async def _write(self, at: int, number: int) -> None:
        """Write, and read at the other node."""
        if await self._ask("write", number, at, "SET", f"key{at}", number) == "OK":
            found = await self._ask("read", number, self._other(at), "GET", f"key{at}")
            self._expect("read", number, found, b"%d" % number)

    async def _count(self, at: int, number: int) -> None:
        reply = await self._ask("decision", number, at, "INCR", "counter")
        if isinstance(reply, int):
            self._grant(number, "counter", reply)

    async def _lock(self, at: int, number: int) -> None:
        if await self._ask("decision", number, at, "SETNX", f"lock{number}", at) == 1:
            self._grant(number, "lock", number)

    async def _vote(self, at: int, number: int) -> None:
        if await self._ask("majority", number, at, "SETNX", f"vote{number}", at) == 1:
            self._grant(number, "vote", number)

    async def _pop(self, at: int, number: int) -> None:
        """Push a job, and pop it at the other node."""
        key = f"jobs{at}"
        if await self._ask("decision", number, at, "RPUSH", key, number) == 1:
            found = await self._ask("decision", number, self._other(at), "LPOP", key)
            self._expect("decision", number, found, b"%d" % number)
