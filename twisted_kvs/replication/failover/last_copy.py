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
case is ``test_both_replicas_are_removed`` in ``tests/protocol/test_last_copy.py``.  All
cases: ``docs/internals/protocol/membership.md``.

Rule: R16, view.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name, VersionVector, leq, meet
from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.errors import PeerError, PeerUnreachable, Unanswered
from twisted_kvs.core.messages.peer import Header, Hello, HelloAnswer, Standing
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
    view: View
    header: Header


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
            if obstacle := await self._wait_for_heir(name, report.vv, lambda: True):
                raise Unanswered(_not_copied(name, obstacle))
            if report.view.removed(name):
                return
            passed_on, has_answered = report.vv, True

    async def pass_on(self) -> bool:
        """Wait, before a stop, until this node has no last copy; False if in vain."""
        members = self.members
        if not members.removed and any(map(self._serves, self._heirs_in_reach())):
            return True
        vv = self.replica.durable.vv
        obstacle = await self._wait_for_heir(members.me, vv, self._may_find_heir)
        if obstacle and (members.removed or self._heirs_in_reach()):
            self._log.warn(
                "this node may stop with the last copy of some writes: {reason}; keep "
                "its data directory, and start it again",
                reason=obstacle,
            )
        return obstacle is None

    def _heirs(self) -> list[Name]:
        members = self.members
        return [n for n in members.replicas() if not members.peer(n).is_stopping]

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

    async def _ask(self, name: Name) -> _Report | None:
        """
        Return the report of a node, which may be this one; None if it refuses.

        :raises PeerError: if it does not answer.
        """
        view, header = self.members.reported_view, self.messenger.header()
        own = _Report(self.replica.durable.vv, view, header)
        if name == self.members.me:
            return own
        limit_s = self.runtime.settings.gossip_progress_s
        answer = await self.messenger.ask(
            name, Hello(header), connect_s=_CONNECT_S, total_s=limit_s
        )
        if not isinstance(answer, HelloAnswer):
            return None
        if answer.vectors is None:  # The digests are equal.
            return own._replace(header=answer.header)
        return _Report(answer.vectors.vv, View(answer.vectors.view), answer.header)

    async def _wait_for_heir(
        self, leaver: Name, vv: VersionVector, goes_on: Callable[[], bool]
    ) -> str | None:
        """Wait until an heir has these writes.  Return None, or why none has them."""
        runtime, members = self.runtime, self.members
        began = progress_at = runtime.now()
        stored: dict[Name, VersionVector] = {}
        asked: set[Name] = set()
        marker: object = None
        woken: Deferred[None] = Deferred()

        async def ask(name: Name) -> None:
            stored[name] = await self._stored_at(name)
            asked.remove(name)
            if leq(vv, stored[name]) and not woken.called:
                woken.callback(None)

        while vv:
            heirs = [name for name in self._heirs() if name != leaver]
            if any(leq(vv, stored.get(name, {})) for name in heirs):
                break
            if self.is_stopping():
                return f"{members.me} stops"
            if not goes_on():
                return "no other replica runs"
            now = runtime.now()
            progress = (
                {
                    (self.replica_set.of(n).parts_stored, *meet(vv, stored[n]).items())
                    for n in heirs
                    if n in stored
                },
                self.replica.staging.parts_stored,
            )
            if progress != marker:
                marker, progress_at = progress, now
            if now - progress_at >= STALLED_S:
                names = ", ".join(heirs) or "no replica is left, so the copy"
                return f"{names} has made no progress for {STALLED_S:.0f} s"
            woken = Deferred()
            for name in [name for name in heirs if name not in asked]:
                if name in stored:
                    self._hurry(leaver, name)
                asked.add(name)
                ensureDeferred(ask(name))
            pause_s = min(POLL_S[0] + (now - began) / 10, POLL_S[1])
            await woken.addTimeout(pause_s, runtime.clock, lambda *_: None)
        return None

    async def _stored_at(self, name: Name) -> VersionVector:
        """Return the writes that a node has, if it is an heir by its own account."""
        if self.members.peer(name).undiallable:
            return self.replica_set.of(name).vv  # It reports in its own gossip.
        try:
            report = await self._ask(name)
        except PeerError:
            return {}
        if report is None or report.view.removed(name) or report.header.is_stopping:
            return {}
        return report.vv if report.header.holds_all else {}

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
