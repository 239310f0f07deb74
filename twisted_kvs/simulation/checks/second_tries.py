"""
Checks that a node's second try of a request loses against each write that has replaced
the first try.

The client has sent the request once, so no fault of the network or of a node excuses a
violation, and neither does a wall clock that is wrong.  The only excuse is a clock that
was set back so lately that the forwarding node cannot know it.

Rule: R22, repeated requests.
"""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from twisted_kvs.core.causality import Dot, VersionVector, actor_name
from twisted_kvs.core.keys.rows import is_internal
from twisted_kvs.core.replica.records.executed import FORWARDED_S
from twisted_kvs.requests.accepted import Accepted
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.model.oracle import Write, after, covered

from .applied_batch import AppliedBatch
from .facts import Facts
from .hidden_siblings import is_restored_loser


class _Try(NamedTuple):
    """The version of one key that one try of a request has made."""

    dot: Dot
    at: float
    is_second: bool
    payload: VersionVector


class SecondTryChecks:
    """Compares each second try with the writes that come after its first try."""

    def __init__(self, facts: Facts) -> None:
        self._cluster, self._oracle = facts.cluster, facts.oracle
        self._events, self._verdicts = facts.events, facts.verdicts
        self._timeline = facts.timeline
        self._sent: Counter[str] = Counter()
        """How often clients have sent each of their ids."""
        self._tries: dict[tuple[str, str], list[_Try]] = {}
        """By request id and key."""
        self._open: dict[tuple[Dot, Dot], tuple[_Try, int]] = {}
        """For each first and second try: the second one, and how many writes of the key
        it was compared with."""

    def sent(self, request_id: str) -> None:
        """Record that a client sends a request, perhaps again."""
        self._sent[request_id] += 1

    def on_batch(self, applied: AppliedBatch) -> None:
        """Record the tries in a batch that a node has just written."""
        for accepted in applied.batch.accepted:
            for key in applied.keys_of(accepted) if accepted.request.options.id else ():
                self._record(applied, accepted, key)

    def _record(self, applied: AppliedBatch, accepted: Accepted, key: str) -> None:
        request, old = accepted.request, {one.dot for one in applied.before[key]}
        new = [one.dot for one in applied.siblings_after(key) if one.dot not in old]
        options, now = request.options, self._cluster.clock.seconds()
        is_second = bool(options.attempt.tried) or request.unanswered_at is not None
        is_second |= options.attempt.repeat is not None
        if options.attempt.repeat is not None:
            self._oracle.second_tries.update(new)
        # Skip conditional requests: their second try may build on later writes.
        if not new or is_internal(key) or request.conditional:
            return
        made = _Try(min(new), now, is_second, request.payload.vector)
        tries = self._tries.setdefault((options.id.partition("+")[0], key), [])
        is_single = self._sent[options.id] < 2 and "+" not in options.id
        if is_second and is_single:
            for first in tries:
                self._open[first.dot, made.dot] = made, 0
        tries.append(made)

    def on_time_step(self) -> None:
        """Compare the second tries with the writes that are new."""
        writes = self._oracle.writes
        for pair, (second, compared) in list(self._open.items()):
            if not all(dot in writes for dot in pair):
                continue
            first = writes[pair[0]]
            others = self._oracle.by_key[first.key]
            self._open[pair] = second, len(others)
            for other in others[compared:]:
                if after(other, first) and self._is_new_value(other):
                    self._check(second, other)

    def _is_new_value(self, write: Write) -> bool:
        """Whether a write competes with the time at which it was made."""
        oracle = self._oracle
        return not (
            write.ts < 0
            or write.key in oracle.crdt_keys
            or write.dot in oracle.renewals
            or write.dot in oracle.evictions
            or write.dot in oracle.second_tries
            or is_restored_loser(oracle, write)
        )

    def _check(self, second: _Try, later: Write) -> None:
        repeated = self._oracle.writes[second.dot]
        is_ordered = after(later, repeated) or covered(later, second.payload)
        if is_ordered or later is repeated or repeated.dot in self._oracle.renewals:
            return
        if self._was_rolled_back(later, since=second.at - FORWARDED_S):
            return
        self._events["first try replaced"] += 1
        if self._verdicts.judges("repeats: second tries", self._excuse(second, later)):
            assert not after(repeated, later) and later.rank > repeated.rank, (
                f"the second try {repeated} wins against {later}, which has replaced "
                "the first try"
            )

    def _was_rolled_back(self, write: Write, *, since: float) -> bool:
        """Whether a full disk or a crash has undone a write that no client saw."""
        node = actor_name(write.actor)
        vectors = [one.node.replica.applied.vv for one in self._cluster.processes]
        is_gone = not any(covered(write, vector) for vector in vectors)
        causes = [Cause.FULL_DISK]
        # A node that is down may have the write on its disk.
        if self._cluster.disks.keys() <= self._cluster.nodes.keys():
            causes.append(Cause.KILL)
        return is_gone and bool(self._timeline.find(causes, since=since, node=node))

    def _excuse(self, second: _Try, later: Write) -> Cause | None:
        """Return ``WRONG_CLOCK`` if a node may have missed a step of a clock."""
        name, since = actor_name(later.actor), second.at
        for process in self._cluster.processes:
            if process.name != name:
                answered_at = process.node.members.peer(name).answered_at
                silent_s = process.node.runtime.now() - answered_at
                since = min(since, self._cluster.clock.seconds() - silent_s)
        steps = self._cluster.set_back.get(name, ())
        is_missed = any(at >= since - FORWARDED_S for at, _ in steps)
        return Cause.WRONG_CLOCK if is_missed else None
