"""
Keeps a node that is removed or stopped from leaving with the last copy of the data.

Roles change at once, and data follows later.  With K = 2 and the members A, B, C, D::

    update_view removes A; A is stopped    C begins to copy the data from B
    update_view removes B; B is stopped    C and D are the replicas, and both are empty

So the answer to a removal waits until an *heir* has the writes of the removed node on
its disk.  An heir is a replica that is neither removed nor stopping.  A stop waits in
the same way, if the node was removed or no heir has caught up.

It is not enough to look for another copy before the removal.  If A and B are removed
at the same time, each request would find the copy of the other node.  So the removed
node is asked first, until it knows of its removal, and the heirs after that.  Of two
such requests, the later one then learns that its heir leaves, too.

A dead node passes nothing on, so its removal does not wait.

Invariant: when a removal of a node that answers has succeeded, a replica that stays has
all writes of that node.

``ViewRequests`` calls ``wait_for_removed``, and ``Handover`` calls ``pass_on``.  The
case is ``test_both_replicas_are_removed`` in ``protocol/test_last_copy.py``.  All
cases: ``docs/internals/protocol/membership.md``.

Rule: R16, view.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name, VersionVector, leq, meet
from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.errors import PeerError, PeerUnreachable, Unanswered
from twisted_kvs.core.messages.peer import (
    Header,
    Hello,
    HelloAnswer,
    Hindrance,
    Standing,
)
from twisted_kvs.core.replica.records.cuts import below
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.gossip.running import Exchanges
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime

from .successors import POLL_S, STALLED_S

_CONNECT_S = 0.3
"""The machine of a busy node accepts a connection within this time.  With the probe
before it, the removal of a node whose machine is gone stays within a second."""


class _Report(NamedTuple):
    """What a node has on its disk."""

    vv: VersionVector
    cuts: VersionVector
    """Where the writes begin that ``vv`` covers, though they were given up as lost."""
    view: View
    keeps_all: bool
    """Whether the node stores all keys, and does not stop."""
    parts_stored: int
    is_full: bool = False

    @classmethod
    def of(
        cls, vv: VersionVector, cuts: VersionVector, view: View, header: Header
    ) -> _Report:
        keeps_all = header.holds_all and not header.is_stopping
        is_full = header.hindrance is Hindrance.DISK_FULL
        return cls(vv, cuts, view, keeps_all, header.parts_stored, is_full)

    def cuts_unknown_to(self, other: _Report) -> VersionVector:
        """Return the cuts above which the other node may still have the writes."""
        return {a: n for a, n in self.cuts.items() if other.cuts.get(a, n + 1) > n}


@dataclass(slots=True)
class _Copy:
    """How far one heir is with the writes of the node that leaves."""

    progress_at: float
    heard_at: float
    progress: tuple[int, int] = (0, 0)
    """The parts of deltas that it has stored, and how many of the writes it has."""
    full_s: float = 0.0
    """For how long its disk was full in all.  Such an heir begins its copy again and
    again, which looks like progress."""
    is_complete: bool = False
    is_asked: bool = False

    def heard(self, report: _Report, wanted: _Report, now: float) -> None:
        # An heir that cannot reach the node gives its writes up, which is no copy.
        has = below(report.vv, report.cuts_unknown_to(wanted))
        progress = report.parts_stored, sum(meet(wanted.vv, has).values())
        if progress != self.progress:
            self.progress, self.progress_at = progress, now
        self.full_s += report.is_full * (now - self.heard_at)
        self.heard_at, self.is_complete = now, leq(wanted.vv, has)

    def obstacle(self, name: Name, now: float) -> str | None:
        """Return why to wait no longer for this heir, or None."""
        if self.full_s >= STALLED_S / 2:
            return f"the disk of {name} is full"
        if now - self.progress_at >= STALLED_S:
            return f"{name} has made no progress for {STALLED_S:.0f} s"
        return None


@dataclass(eq=False, repr=False)
class LastCopy:
    """Waits until an heir has the writes of a node that leaves."""

    _log = Logger()

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    replica: Replica
    standing: OwnStanding
    messenger: Messenger
    exchanges: Exchanges
    is_stopping: Callable[[], bool]
    """Returns whether this node refuses new requests."""

    async def wait_for_removed(self, name: Name, *, has_answered: bool) -> None:
        """
        Wait until a node that was removed may be killed, or proves dead.

        :param has_answered: whether the node has answered the probe of the removal.
        :raises Unanswered: if no heir has got its writes.
        """
        passed_on: VersionVector | None = None
        while report := await self._ask_removed(name, has_answered=has_answered):
            # A node with a full disk never reports its removal, but writes no more.
            if report.vv == passed_on or not report.view.shares_name(self.members.view):
                return
            if obstacle := await self._wait_for_heir(name, report, lambda: True):
                raise Unanswered(_not_copied(name, obstacle))
            if report.view.removed(name):
                return
            passed_on, has_answered = report.vv, True

    async def pass_on(self) -> bool:
        """Wait, before a stop, until this node has no last copy; False if in vain."""
        members = self.members
        if not members.removed and any(map(self._serves, self._heirs_in_reach())):
            return True
        own = self._own_report()
        obstacle = await self._wait_for_heir(members.me, own, self._may_find_heir)
        if obstacle and (members.removed or self._heirs_in_reach()):
            self._log.warn(
                "this node may stop with the last copy of some writes: {reason}; keep "
                "its data directory, and start it again",
                reason=obstacle,
            )
        return obstacle is None

    def _heirs(self, *others: Name) -> list[Name]:
        members = self.members
        names = *members.replicas(), *others
        return [n for n in names if not members.peer(n).is_stopping]

    def _possible_heirs(self) -> list[Name]:
        """Return whom to ask: a removed node ends its gossip, so all fall silent."""
        members = self.members
        silent = [name for name in members.view.order if name not in members.alive()]
        return self._heirs(*silent) if members.removed else self._heirs()

    def _heirs_in_reach(self) -> list[Name]:
        members = self.members
        return [
            name
            for name in self._heirs()
            if name != members.me
            and (members.reaches(name) or members.peer(name).undiallable)
        ]

    def _may_find_heir(self) -> bool:
        """
        Whether a stop should go on waiting.  The disk of a member stays in the cluster,
        so only a removed node waits for members that are silent.
        """
        peers = map(self.members.peer, self.members.peers)
        may_run = any(
            not (one.is_stopping or (one.unreachable and one.refused)) for one in peers
        )
        return may_run if self.members.removed else bool(self._heirs_in_reach())

    def _serves(self, name: Name) -> bool:
        if name == self.members.me:
            return self.standing.serves
        return self.replica_set.of(name).standing is Standing.SERVING

    async def _ask_removed(self, name: Name, *, has_answered: bool) -> _Report | None:
        """
        Return the report of a removed node; None if it is dead, or if it is silent and
        an heir serves.  Without such an heir, a busy node must not pass for a dead one.
        """
        runtime, members = self.runtime, self.members
        began = runtime.now()
        while has_answered or not any(map(self._serves, self._heirs())):
            has_answered, is_gone = False, False
            try:
                if report := await self._ask(name):
                    return report
            except PeerError as error:
                is_gone = isinstance(error, PeerUnreachable)
            heard_at, now = members.peer(name).heard_at, runtime.now()
            silent_s = now - max(heard_at, began)
            if (
                is_gone and heard_at < began
            ) or silent_s >= runtime.settings.dead_after_s:
                break
            if now - began >= STALLED_S or self.is_stopping():
                raise Unanswered(_not_copied(name, "it runs, but does not answer"))
            await deferLater(runtime.clock, POLL_S[1])
        return None

    def _own_report(self) -> _Report:
        durable, view = self.replica.durable, self.members.reported_view
        return _Report.of(durable.vv, durable.cuts, view, self.messenger.header())

    async def _ask(self, name: Name) -> _Report | None:
        """
        Return the report of a node, which may be this one; None if it refuses.

        :raises PeerError: if it does not answer.
        """
        own, header = self._own_report(), self.messenger.header()
        if name == self.members.me:
            return own
        limit_s = self.runtime.settings.gossip_progress_s
        answer = await self.messenger.ask(
            name, Hello(header), connect_s=_CONNECT_S, total_s=limit_s
        )
        if not isinstance(answer, HelloAnswer):
            return None
        if (theirs := answer.vectors) is None:  # The digests are equal.
            return _Report.of(own.vv, own.cuts, own.view, answer.header)
        return _Report.of(theirs.vv, theirs.cuts, View(theirs.view), answer.header)

    async def _wait_for_heir(
        self, leaver: Name, wanted: _Report, goes_on: Callable[[], bool]
    ) -> str | None:
        """Wait until an heir has these writes.  Return None, or why none has them."""
        runtime = self.runtime
        began = had_heir_at = runtime.now()
        copies: dict[Name, _Copy] = {}
        woken: Deferred[None] = Deferred()

        async def ask(name: Name, copy: _Copy) -> None:
            nonlocal wanted
            copy.is_asked = True
            if report := await self._ask_heir(name):
                if report.cuts_unknown_to(wanted):
                    # Once the node knows them, it has those writes under new ids.
                    with suppress(PeerError):
                        wanted = await self._ask(leaver) or wanted
                copy.heard(report, wanted, runtime.now())
            copy.is_asked = False
            if copy.is_complete and not woken.called:
                woken.callback(None)

        while wanted.vv:
            now = runtime.now()
            heirs = {
                name: copies.setdefault(name, _Copy(now, now))
                for name in self._possible_heirs()
                if name != leaver
            }
            if any(copy.is_complete for copy in heirs.values()):
                break
            if self.is_stopping():
                return f"{self.members.me} stops"
            if not goes_on():
                return "no other replica runs"
            obstacles = [copy.obstacle(name, now) for name, copy in heirs.items()]
            if heirs and all(obstacles):
                return obstacles[0]
            had_heir_at = now if heirs else had_heir_at
            if now - had_heir_at >= STALLED_S:
                return "no other replica answers"
            woken = Deferred()
            for name, copy in heirs.items():
                if not copy.is_asked:
                    if now > began:
                        self._hurry(leaver, name)
                    ensureDeferred(ask(name, copy))
            pause_s = min(POLL_S[0] + (now - began) / 10, POLL_S[1])
            await woken.addTimeout(pause_s, runtime.clock, lambda *_: None)
        return None

    async def _ask_heir(self, name: Name) -> _Report | None:
        """Return the report of a node, if it is an heir by its own account."""
        peer, state = self.members.peer(name), self.replica_set.of(name)
        if peer.undiallable and peer.view is not None:
            # It reports in the exchanges that it starts.
            report = _Report(
                state.vv, state.cuts, peer.view, state.holds_all, state.parts_stored
            )
        else:
            try:
                if (answer := await self._ask(name)) is None:
                    return None
            except PeerError:
                return None
            report = answer
        return report if report.keeps_all and not report.view.removed(name) else None

    def _hurry(self, leaver: Name, heir: Name) -> None:
        """Start gossip between the two nodes, if this node is one of them."""
        if self.members.me in (leaver, heir):
            self.exchanges.start(heir if leaver == self.members.me else leaver)


def _not_copied(name: Name, obstacle: str) -> str:
    return (
        f"{name} was removed, but may have the last copy of some writes: {obstacle}; "
        "keep it running and repeat the request, or give these writes up with "
        "force=true (kvs remove --force)"
    )
