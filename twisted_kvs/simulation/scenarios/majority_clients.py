"""
Redis clients of majority keys at all nodes, through all later faults of a history.

No command may miss an acknowledged write, and no lock may get two holders.  Neither a
partition nor a crash excuses that: only a fault of ``excuses/votes.py`` between
the write and the command does.

Rule: R53, majority keys.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from random import Random

from twisted_kvs.core.values import from_stored
from twisted_kvs.simulation.checks.majority_sides import CHECKER, PREFIX, MajoritySides
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.promises import SETTLED_S
from twisted_kvs.simulation.excuses.reply_limits import FAILOVER_S
from twisted_kvs.simulation.excuses.votes import VoteGaps
from twisted_kvs.simulation.faults.injector import FaultInjector
from twisted_kvs.simulation.model.jobs import Act, QueueCall
from twisted_kvs.simulation.model.linearizability import LIFE_S
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.workloads.clients import Clients
from twisted_kvs.simulation.workloads.queue_clients import (
    Script,
    ScriptedClients,
    call_of,
)

PATTERNS = (f"{PREFIX}*",)
_COUNTER, _LIST = f"{PREFIX}counter", f"{PREFIX}list"
_VALUE, _LOCK = f"{PREFIX}value", f"{PREFIX}lock"
_READS = f"GET {_COUNTER}", f"GET {_VALUE}", f"LLEN {_LIST}"
_PAUSES_S = (0, 0, 0, 0.02, 0.15, 0.6, 1.5)
_TICK_S = 0.3
_EVICT_CHANCE = 0.15
"""With a policy, the chance that a node tries to evict a majority key in one tick."""


class MajorityClients(ScriptedClients):
    """Keeps a client at each process, and judges each reply when it comes."""

    def __init__(
        self, testbed: Testbed, clients: Clients, injector: FaultInjector
    ) -> None:
        super().__init__(testbed, clients)
        self._injector, self._timeline = injector, testbed.timeline
        self._gaps = VoteGaps(self._cluster, self._timeline)
        self._sides = MajoritySides(testbed.monitor.facts)
        self._rng: Random | None = None
        self._connected_at, self._only_reads = 0.0, False
        self._counts: dict[QueueCall, int] = {}
        """Each number that a client has seen: a count, or the length of the list."""
        self._values: list[QueueCall] = []
        """The acknowledged writes of the value."""
        self._holders: list[QueueCall] = []

    @operation
    def use_majority_keys(self, draw: int) -> None:
        """From now on, clients count, push, write, read and take locks."""
        self._rng = Random(draw)
        self._cluster.advance(0.5 if self.calls else 3)

    @operation
    def leave_with_other_writes(self, key: int, is_killed: bool) -> None:
        """
        The primary writes another key while it reaches no replica, and is then away for
        long.  Meanwhile the majority keys are only read.
        """
        if not self._cluster.settings.majority_keys:
            return
        testbed, injector = self._testbed, self._injector
        advance = self._cluster.advance
        self._only_reads = True
        injector.heal()
        advance(1)
        primary = testbed.primary()
        for at, name in enumerate(testbed.names):
            node = self._cluster.nodes.get(name)
            if at != primary and node and node.members.is_replica:
                injector.cut(primary, at)
        self._http.put(0, primary, key)
        advance(2.5)
        injector.partition(1 << primary)
        if is_killed:
            injector.kill(primary)
        advance(SETTLED_S + 2 * _TICK_S)
        self.connect(primary + 1, self._ask(call := _call(f"GET {_VALUE}")))
        advance(FAILOVER_S, until=lambda: call.ended < math.inf)
        self._only_reads = False
        injector.heal()
        injector.start(primary)

    def on_time_step(self) -> None:
        """Also connect to the members that have no client, and let nodes evict."""
        if not self._cluster.settings.majority_keys:
            return
        self._gaps.on_time_step()
        self._sides.on_time_step()
        super().on_time_step()
        if (now := self._timeline.now) <= self._connected_at + _TICK_S:
            return
        self._connected_at, used = now, {one.process.name for one in self._clients}
        self._sides.record_healthy_majority()
        if self._rng is not None:
            # Skip a node that is not added yet: it is a cluster of its own.
            used.update(self._timeline.affected_nodes(Cause.NOT_ADDED, since=now))
            for at, name in enumerate(self._testbed.names):
                if name not in used:
                    self._connect(at, self._work(Random(self._rng.random())), math.inf)
            self._check_leases()
            if self._cluster.settings.evicts:
                self._evict(self._rng)

    def _lock(self, rng: Random) -> str:
        """Return the key of a free lock, or sometimes of the last taken lock."""
        return f"{_LOCK}{max(len(self._holders) - (rng.random() < 0.3), 0)}"

    def _evict(self, rng: Random) -> None:
        """Let some nodes act as if they were full, and a majority key were next."""
        for process in self._cluster.processes:
            is_awake = process.paused_at is None and not process.busy_until
            if is_awake and rng.random() < _EVICT_CHANCE:
                old = f"{_LOCK}{rng.randint(0, len(self._holders))}"
                key = rng.choice((_COUNTER, _LIST, _VALUE, self._lock(rng), old, old))
                process.node.eviction.evictions.evict({key: math.inf})
                process.node.committer.kick()

    def _work(self, rng: Random) -> Script:
        while self._rng is not None:
            # Give some values a TTL: volatile policies and automatic renewals take only
            # such keys.
            value = f"v{next(self._jobs)}{rng.choice(('', f' EX {LIFE_S}'))}"
            writes = (
                *(f"INCR {_COUNTER}", f"RPUSH {_LIST} x", f"SET {_VALUE} {value}"),
                *[f"SET {self._lock(rng)} {value} NX"] * 2,
            )
            commands = _READS if self._only_reads else (*_READS, *writes)
            yield from self._ask(_call(rng.choice(commands)))
            yield rng.choice(_PAUSES_S)

    def _ask(self, call: QueueCall) -> Script:
        yield call
        if self._timeline.find([Cause.NOT_ADDED], since=call.sent, node=call.node):
            return
        self._sides.check_served(call)
        if not call.answered:
            self._testbed.events["majority key refused"] += 1
            yield 0.1
        elif call.key in (_COUNTER, _LIST):
            self._check_count(call)
        elif call.key == _VALUE:
            self._check_value(call)
        elif call.reply == "OK":
            others = [one for one in self._holders if one.key == call.key]
            self._holders.append(call)
            self._demand_seen(call, [(one, False) for one in others])

    def _check_count(self, call: QueueCall) -> None:
        assert call.reply is None or isinstance(call.reply, bytes | int), call
        self._counts[call] = count = int(call.reply or 0)
        found = count - (call.commands[0][0] in (b"INCR", b"RPUSH"))
        earlier = [
            (other, found >= number)
            for other, number in self._counts.items()
            if other.key == call.key and other.ended < call.sent
        ]
        self._demand_seen(call, earlier)

    def _check_value(self, call: QueueCall) -> None:
        if call.reply == "OK":
            self._values.append(call)
            return
        # Use the time of the write: an unanswered write loses against later ones, too.
        tries = [
            at
            for write, at in self._sides.written_at.items()
            if write.key == _VALUE and write.value
            if from_stored(write.value) == call.reply
        ]
        written_at = max(tries, default=-math.inf)
        earlier = [
            (acked, acked.sent <= written_at)
            for acked in self._values
            if acked.ended < call.sent
        ]
        # Excuse a wrong clock: an unanswered try of the shown write ranks by its node's
        # clock.
        since = min(tries, default=math.inf)
        wrong_clock = self._timeline.find([Cause.WRONG_CLOCK], since=since)
        self._demand_seen(call, earlier, wrong_clock)

    def _demand_seen(
        self,
        call: QueueCall,
        earlier: Iterable[tuple[QueueCall, bool]],
        excuse: Cause | None = None,
    ) -> None:
        """
        Check that a reply misses no earlier command.

        :param earlier: commands for the key, each with whether the reply fits it.
        """
        gap, missed = None, None
        flushed_at = self._monitor.facts.removed_at.get(call.key, -math.inf)
        for other, fits in earlier:
            if flushed_at >= min(other.sent, call.sent):
                continue
            # Of two holders of a lock, either may have got it first.
            gap = self._gaps.between(min(other.sent, call.sent), call.sent)
            missed = missed if fits or gap else other
        excuse = excuse or (None if missed else gap)
        if self._testbed.verdicts.judges(CHECKER, excuse) and missed:
            text = f"{call} has got {call.reply!r} after {missed} got {missed.reply!r}"
            raise Violation(CHECKER, text)

    def _check_leases(self) -> None:
        """Check that at most one process may begin a write of a majority key."""
        find, now = self._timeline.find, self._timeline.now
        # Skip paused and new nodes: a frozen clock prolongs a lease, and a node that
        # was alone had its own lease.
        causes = Cause.PAUSE, Cause.NOT_ADDED
        holders = [
            process.name
            for process in self._cluster.processes
            if process.node.requests.routing.majority.rounds.is_lease_valid
            and not find(causes, since=now - SETTLED_S, node=process.name)
        ]
        gap, judges = self._gaps.between(now, now), self._testbed.verdicts.judges
        if holders and judges(CHECKER, gap) and holders[1:]:
            raise Violation(CHECKER, f"{holders} may all write")

    def stop(self) -> None:
        """Let each client end after its present command."""
        self._rng = None

    def conclude(self) -> None:
        """Check that each node of the healed cluster answers for the keys."""
        self.hurry()
        self.finish()
        first = len(self.calls)

        def read() -> Script:
            for command in (f"INCR {_COUNTER}", *_READS):
                yield from self._ask(_call(command))

        for at in range(len(self._testbed.names)) if self.calls else ():
            self.connect(at, read())
        self.finish()
        for call in self.calls[first:]:
            if call.error and self._testbed.monitor.is_strict:
                raise Violation(CHECKER, f"an error in a healed cluster: {call}")


def _call(command: str) -> QueueCall:
    return call_of(Act.COUNT, command.split()[1], command)
