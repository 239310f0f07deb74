"""
Redis clients that check that slow transactions stay atomic while they overlap.

A step is one Redis command or transaction.  A long step runs across several reactor
turns, and reads from a snapshot.  Here it is a transaction that uses a key, computes,
and uses more keys.  Some long steps also lock a key that an HTTP client writes
meanwhile, so that their snapshots become outdated.  The replies of the long and the
short steps must be those of some serial order.

Beside them, a client writes a key of its own whenever the primary begins a commit.

Rule: R52, long steps.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress
from random import Random

from twisted.internet.defer import maybeDeferred

from twisted_kvs.core.causality import Name, covers
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.replica.operations.step_snapshot import MustRestart, StepSnapshot
from twisted_kvs.simulation.checks.refusals import ErrorKind, Requires, kind_of
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.promises import NO_ORDER, SETTLED_S
from twisted_kvs.simulation.model.jobs import Act, QueueCall
from twisted_kvs.simulation.model.linearizability import (
    FLUSHES,
    LUA,
    RaceCall,
    Words,
    demand_order,
)
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.world.redis_calls import CallGenerator
from twisted_kvs.simulation.world.redis_client import RefusedCommand
from twisted_kvs.web.answers import Answers

from .clients import Clients
from .queue_clients import Script, ScriptedClients

_HTTP_KEY, _COMMIT_KEY = "bait", "beside"
_WRITES = 5
"""The writes beside a race: one to cause a commit, and then one in each commit."""
_LARGE_KEYS, _LARGE_BYTES = 5, 6000
"""The number and size of a large step's extra values: with a lowered limit, enough to
need several commits (a stage)."""
_BYTES_PER_S = 2000
"""With this bandwidth, each value of a large step takes over half a second."""
_READS = "GET key", "MGET keys"
_SWAP = "SET key value GET"
"""A write whose reply is the previous value, so that each lost update is noticed."""
_COMMANDS = (*[_SWAP] * 5, *_READS, "SET key value", "SET key value NX", "GETDEL key")
_PATIENCE_S, _EXCUSED_S = 30.0, 2.0
"""How long the clients wait for their replies, without a fault and with one."""


class OverlappingSteps(ScriptedClients):
    """Runs one race at a time, for new keys; each client sends one step."""

    def __init__(self, testbed: Testbed, clients: Clients) -> None:
        super().__init__(testbed, clients)
        self._rng, self._began, self._is_majority = Random(0), 0.0, False
        self._keys: list[str] = []
        self._lock, self._serial = "", clients.next_serial
        self._nodes: list[int] = []
        self._running: list[Name] = []
        self._race: list[RaceCall] = []
        self._primary, self._writes_left = 0, 0
        """The index of the primary, and the writes that are left for its commits."""

    @operation
    def overlap_steps(self, draw: int) -> None:
        """Long and short steps race for two or three keys."""
        self._begin(draw)
        self._conclude()

    def overlap_with_flush(self, draw: int) -> None:
        """Like ``overlap_steps``, beside a flush, which may be in a long step."""
        self._begin(draw)
        commands: list[Words] = [("FLUSHDB", "SYNC")]
        if draw % 2:
            commands += ("EVAL", LUA["slow"], "0", "0.25"), *self._draw(_COMMANDS, 2)
        self._rng.shuffle(commands)
        self._send(commands, self._rng.uniform(0, 0.5), None)
        self._conclude()

    @operation
    def overlap_large_step(self, draw: int) -> None:
        """Like ``overlap_steps``, beside a step whose writes are slow to replicate."""
        self._begin(draw)
        self._cluster.network.faults.bytes_per_s = _BYTES_PER_S
        commands = [("EVAL", LUA["slow"], "0", "0"), *self._draw([_SWAP], 1)]
        for number in range(_LARGE_KEYS):
            value = self._rng.randbytes(_LARGE_BYTES // 2).hex()
            commands.append(("SET", f"large{number}", value))
        self._send(commands, 0, self._primary)
        self._send(self._draw([_SWAP], 1), self._rng.uniform(0, 1), None)
        self._conclude()
        self._cluster.network.faults.bytes_per_s = 0

    def _begin(self, draw: int) -> None:
        """Start a race of one primary's clients; it goes on until ``_conclude``."""
        testbed, now = self._testbed, self._testbed.timeline.now
        rng = self._rng = Random(f"{draw} {self._serial()}")
        patterns = self._cluster.settings.majority_keys
        self._is_majority = bool(patterns) and rng.random() < 0.5
        pattern = patterns[0] if self._is_majority else "*"
        names = [f"step{next(self._jobs)}" for _ in range(rng.randint(2, 3))]
        self._keys = [pattern.replace("*", name) for name in names]
        self._began, self._race, self._running = now, [], list(self._cluster.nodes)
        primary, outside = testbed.primary(), (Cause.REMOVED, Cause.NOT_ADDED)
        share_order = testbed.monitor.sites.share_order
        self._nodes = [
            node
            for node, name in enumerate(testbed.names)
            if share_order(name, testbed.at(primary), self._keys[0])
            if not testbed.timeline.find(outside, since=now, node=name)
        ]
        # Only the first long step and one short step race for this new key.
        self._lock = f"{self._keys[0]}.lock"
        self._send_long(0, rng.choice((0.25, 0.5)), is_first=True)
        self._send([("SET", self._lock, "short", "NX")], 0.1, None)
        for _ in range(rng.randint(1, 3)):
            self._send_long(rng.uniform(0.02, 0.25), rng.choice((0, 0, 0.25)))
        for _ in range(rng.randint(0, 3)):
            after_s = rng.uniform(0, 0.6)
            self._send(self._draw(_COMMANDS, 1), after_s, None)
        if primary in self._nodes:
            self.connect(primary, self._write_http(primary, rng.uniform(0.01, 0.04)))
            self._primary, self._writes_left = primary, _WRITES

    def on_time_step(self) -> None:
        """Also write if the primary has begun a commit, and let the next one linger."""
        super().on_time_step()
        for process in self._cluster.processes:
            readers = process.node.queries._long_steps.running
            for step in *readers, *process.node.requests.local.long_steps.running:
                if step._has_begun and not step.snapshot.is_fixed:
                    # A step that would read a flushed key begins anew.
                    with suppress(MustRestart):
                        self._check_snapshot(step.snapshot)
        disk = self._cluster.disks.get(self._testbed.at(self._primary))
        if self._writes_left and disk and not disk.lingers:
            self._writes_left -= 1
            disk.lingers = bool(self._writes_left)
            self._send([("SET", _COMMIT_KEY, str(self._serial()))], 0, self._primary)

    def _check_snapshot(self, snapshot: StepSnapshot) -> None:
        """Check that a step would see no later write, whichever key it read next."""
        # Skip a snapshot that follows the node's writes: it is up to date only while
        # its step runs.
        if not snapshot.is_void and (snapshot.is_behind or not snapshot.locks):
            for key in *self._keys, _COMMIT_KEY:
                for seen in snapshot.siblings(key):
                    with checking("order"):
                        is_old = seen.is_seal or covers(snapshot.frontier.vv, seen.dot)
                        assert is_old, f"a long step sees the later write {seen}"

    def _send_long(
        self, after_s: float, computes_s: float, *, is_first: bool = False
    ) -> None:
        """Let a client send a long step; some only read."""
        rng = self._rng
        only_reads = rng.random() < 0.15
        name, forms = ("EVAL_RO", _READS) if only_reads else ("EVAL", _COMMANDS)
        commands = self._draw(forms, rng.choice((0, 0, 1)))
        commands += [("SET", self._lock, "long", "NX")] * (is_first and name == "EVAL")
        commands += [("EXISTS", _HTTP_KEY)] * (rng.random() < 0.8)
        # Add the time, so that the calls differ: an equal call would wait, not overlap.
        sent_at = str(self._cluster.clock.seconds() + after_s)
        commands.append((name, LUA["slow"], "0", str(computes_s), sent_at))
        commands += self._draw(["MGET keys"], is_first and rng.random() < 0.7)
        self._send(commands + self._draw(forms, rng.randint(1, 2)), after_s, None)

    def _draw(self, forms: Sequence[str], count: int) -> list[Words]:
        call = CallGenerator(self._rng, self._keys, self._serial).call
        return [call(form).commands[0] for form in self._rng.choices(forms, k=count)]

    def _send(self, commands: list[Words], after_s: float, node: int | None) -> None:
        at, running = self._testbed.at, self._cluster.nodes
        if nodes := [one for one in self._nodes if at(one) in running]:
            if node is None or node not in nodes:
                node = self._rng.choice(nodes)
            self.connect(node, self._ask(commands, after_s))
            self._testbed.monitor.record_writes()

    def _ask(self, commands: list[Words], after_s: float) -> Script:
        if after_s:
            yield after_s
        is_long, timeline = len(commands) > 1, self._testbed.timeline
        keys = *self._keys, self._lock
        raced = [at for at, w in enumerate(commands) if w[1] in keys or w[0] in FLUSHES]
        step = RaceCall(tuple(commands[at] for at in raced), is_long, sent=timeline.now)
        self._race += [step] * bool(raced)
        framed = [("MULTI",), *commands, ("EXEC",)] if is_long else commands
        words = [[word.encode() for word in one] for one in framed]
        reply = yield (call := QueueCall(Act.COUNT, commands[-1][1], words))
        if call.answered:
            if is_long and isinstance(reply, list):
                reply = [reply[at] for at in raced]
            step.reply, step.answered = reply, call.ended
            return
        error = RefusedCommand(call.error)
        if kind_of(error) != ErrorKind.UNKNOWN:
            step.sent = math.inf
        # Skip majority keys: they are also refused for as long as most members are
        # down.
        if call.node and not self._is_majority:
            self._testbed.monitor.refusals.check(
                call.node, error, sent=call.sent, needs=Requires.DECISION, what=call
            )

    def _write_http(self, node: int, after_s: float) -> Script:
        yield after_s
        if process := self._testbed.awake(node):
            put, value = Answers(process.node).put, b'"%d"' % self._serial()
            answer = maybeDeferred(lambda: put(_HTTP_KEY, value, EMPTY_PAYLOAD))
            answer.addErrback(lambda failure: failure.trap(KVSError))
            answer.addErrback(self._testbed.failed)

    def _excuse(self) -> Cause | None:
        timeline, since = self._testbed.timeline, self._began - SETTLED_S
        found = timeline.find(NO_ORDER, since=since, clients=self._running)
        return timeline.destroyed_by or found

    def _wait(self) -> None:
        """Let the race end; after a fault, its clients soon hang up."""
        self._cluster.advance(_EXCUSED_S, until=lambda: not self._clients)
        self._writes_left = 0
        if self._clients and not self._excuse():
            self._cluster.advance(_PATIENCE_S, until=lambda: not self._clients)
        for client in tuple(self._clients):
            with checking("answers"):
                assert self._excuse(), f"no reply to {client.call}"
            self._close(client)

    def _conclude(self) -> None:
        """Let the race end, read its keys, and check its order."""
        self._wait()
        self._send(self._draw(["MGET keys"], 1), 0, None)
        self._wait()
        testbed = self._testbed
        is_evicted = testbed.monitor.evictions.any_since(
            self._began, [*self._keys, self._lock]
        )
        flushes = sum(w[0] in FLUSHES for step in self._race for w in step.commands)
        # A flush of another site may arrive late.
        since = self._began - (SETTLED_S if self._cluster.sites else 0)
        if testbed.monitor.clears.count(since=since) > flushes:
            return  # Another client has flushed.
        if is_evicted or (self._cluster.settings.redis_local and not self._is_majority):
            return
        if testbed.verdicts.judges("order: long steps", self._excuse()):
            with checking("order"):
                demand_order([[step] for step in self._race])
