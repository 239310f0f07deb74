"""
Lets an operator stop the primary without losing writes or making clients wait.

The primary can be far ahead of its successor, the next replica in the failover order::

    node 0    one transaction: SET lock first NX; MSET of 400 keys
              the slow disks of the other replicas need 10 s to copy it
    node 0    is told to stop
    node 2    SET lock second NX    if node 0 just exits: OK, so two clients hold it

It is not enough to resign at once and keep the port open.  The successor would have to
copy the transaction before it takes over.  For those 10 s, conditional commands would
wait or fail, and plain reads would miss the transaction.

So the primary keeps its role, and gossips with its successor until that has nearly all
writes.  Then it resigns, tells all members, and passes on the rest.  Clients are
answered all the time, and the second ``SET`` returns nil.

Invariant: the handover of a primary that stops ends only when its successor has all
writes that clients may have seen, when there is no successor, when the successor has
tried its disk again in vain (``successors.py``), or after ``STALLED_S`` without
progress.

A replica that has not caught up is no successor; ``last_copy.py`` waits for it.

``Node.leave`` calls ``begin`` when the node starts to drain, and ``Node.hand_over``
calls ``finish`` before the port for peers closes.  ``Node.beat`` calls ``beat``, which
moves the role away from a primary that keeps running:

* If a healthy replica waits at the preferred site, that of the view's first member, or
  if a second primary cannot connect to this one, the primary passes on its writes and
  moves to the back of the failover order.
* If its disk stalls, it cannot pass on its last writes.  It leaves the order without
  them, as if it had crashed, but only if the successor shows that its own disk works.

The case is ``test_large_transaction`` in ``resp/test_handover.py``.  All cases:
``docs/internals/protocol/redis-commands.md``.

Rules: R23, the primary; R38, failover and handover; R39, sites.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import NamedTuple

from twisted.internet.defer import CancelledError, Deferred, ensureDeferred, succeed
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name, VersionVector, leq, meet
from twisted_kvs.core.messages.peer import (
    Committed,
    Hello,
    HelloAnswer,
    TryCommit,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.gossip.running import Exchanges
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.messaging.probes import Probes
from twisted_kvs.replication.places import BACK, awaits_failback, falls_behind
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer

from .last_copy import LastCopy
from .successors import POLL_S, STALLED_S, Successors
from .takeover import Takeover

QUICK_S = 0.1
"""
The primary resigns once its successor catches up within this time and two round trips.
"""
RETURN_S, RETURN_MAX_S = 15.0, 960.0
"""The failback delay: how long a replica of the preferred site must be healthy before
it gets the role.  Each handover doubles this time, so that the role does not flap with
a node that keeps crashing.  It is reset after twice ``RETURN_MAX_S`` without a
handover."""


class _Candidate(NamedTuple):
    """The replica that is to get the role of primary."""

    identity: object
    """Its name, its boot id and its place (rank) in the failover order; or None."""
    since: float
    """Since when ``identity`` is unchanged."""


@dataclass(eq=False, repr=False)
class Handover:
    """Passes this node's writes and its role of primary on, before it stops."""

    _log = Logger()

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    replica: Replica
    committer: Committer
    primary_order: PrimaryOrder
    messenger: Messenger
    probes: Probes
    takeover: Takeover
    exchanges: Exchanges
    last_copy: LastCopy

    def __post_init__(self) -> None:
        self._drain_handover: Deferred[None] = succeed(None)
        self._orders_to_hand_over: dict[PrimaryOrder, None] = {}
        """The failover orders, of the cluster or of sites, whose next primary needs
        this node's writes."""
        self._successors = Successors(self.runtime, self.members, self.replica_set)
        self._role_handover: Deferred[None] = succeed(None)
        self._stall_handover: Deferred[None] = succeed(None)
        self._is_stopping = False
        self._candidate = _Candidate(None, 0.0)
        self._wait_s, self._passed_role_at = RETURN_S, -math.inf
        self._started_at = self.runtime.now()

    def beat(self) -> None:
        """Hand over if another replica should be the primary; call it in each round."""
        if self.committer.is_stalled and self._stall_handover.called:
            self._stall_handover = ensureDeferred(self._step_down_for_stall())
        order, now, successor = self.primary_order, self.runtime.now(), None
        for name in order.queue()[1:2] if order.is_primary else ():
            peer, place = self.members.peer(name), self.replica_set.of(name).place
            is_failback = awaits_failback(place) and not order.is_preferred()
            if peer.failed_since is None and (is_failback or order.undiallable_by()):
                successor = name, peer.boot_id, place
        if successor != self._candidate.identity:
            self._candidate = _Candidate(successor, now)
        if now - self._passed_role_at > 2 * RETURN_MAX_S:
            self._wait_s = RETURN_S
        # Wait no longer than this node had run when the candidate appeared, so that a
        # new cluster fails back soon.  If there are two primaries, do not wait at all.
        wait_s = min(self._wait_s, self._candidate.since - self._started_at)
        wait_s = 0.0 if order.undiallable_by() else wait_s
        is_busy = self._is_stopping or order.is_handing_over
        if successor and not is_busy and now - self._candidate.since >= wait_s:
            self._wait_s = min(max(RETURN_S, 2 * wait_s), RETURN_MAX_S)
            self._role_handover = ensureDeferred(self._pass_role(successor[0]))
            self._role_handover.addErrback(lambda error: error.trap(CancelledError))

    async def _pass_role(self, successor: Name) -> None:
        order, candidate = self.primary_order, self._candidate
        obstacle = await self._close_gap([order])
        if not obstacle and order.is_primary and self._candidate is candidate:
            self._log.info(
                "handing the role of primary over to {successor}", successor=successor
            )
            order.move(BACK)
            self._tell_members()
        self._candidate = _Candidate(None, 0.0)
        self._passed_role_at = self.runtime.now()

    async def _step_down_for_stall(self) -> None:
        """Step down while this node's disk stalls, if the successors can commit."""
        me, order = self.members.me, self.primary_order
        commit = self.replica.durable_commit
        led_orders = [
            o for o in order.with_sites() if o.first == me or o.last_decision > commit
        ]
        successors = sorted(
            {n for o in led_orders for n in [n for n in o.queue() if n != me][:1]}
        )
        can_commit = successors and all(
            [await self._can_commit(name) for name in successors]
        )
        if can_commit and self.replica.durable_commit == commit:
            self._log.warn(
                "node failure: this node's disk stalls, so {successor} takes over "
                "without its last writes; check the disk",
                successor=successors[0],
            )
            order.give_way()
            self._tell_members()

    async def _can_commit(self, name: Name) -> bool:
        answer = await self.probes.try_request(name, TryCommit())
        has_room = not falls_behind(self.replica_set.of(name).place)
        return has_room and isinstance(answer, Committed)

    def _tell_members(self) -> list[Deferred[HelloAnswer | None]]:
        hello = Hello(self.messenger.header())
        names = sorted(filter(self.takeover.must_ask, self.members.peers))
        return [ensureDeferred(self.probes.ask(n, hello)) for n in names]

    def begin(self) -> None:
        """Hand over during the drain, if another replica of this site can take over."""
        self._is_stopping = True
        self.messenger.announce_stop()
        self._role_handover.cancel()
        self._successors.forget()
        others = set(self.primary_order.queue()) - {self.members.me}
        if not all(map(self.members.sites.is_remote, others)):
            self._drain_handover = ensureDeferred(self._hand_over(may_return=True))
            self._drain_handover.addErrback(lambda error: error.trap(CancelledError))

    async def finish(self) -> None:
        """Do the final handover.  Keep the port for peers open until this returns."""
        self._drain_handover.cancel()
        if not self.members.alone:
            try:
                # Stay the primary during a long copy.  Check again afterwards: the
                # replica with the other copy may have been told to stop, too.
                is_passed_on = await self.last_copy.pass_on()
                await self._hand_over(may_return=False)
                if is_passed_on:
                    await self.last_copy.pass_on()
            except CancelledError:
                self.primary_order.resign()
                raise

    async def _hand_over(self, *, may_return: bool) -> None:
        """
        Let the successors catch up, resign, and pass on the remaining writes.

        :param may_return: whether this node may become the primary again.
        """
        order, takeover, runtime = self.primary_order, self.takeover, self.runtime
        orders = order.with_sites()
        # With ``KVS_REDIS_LOCAL`` and no site, a replica runs Redis commands without a
        # primary.  So it passes its writes on as a primary does.
        runs_commands = self.members.sites.is_solitary and self.members.is_replica
        for one in orders:
            if one.is_first() or one.last_decision or runs_commands:
                self._orders_to_hand_over[one] = None
        is_final, primary_of = not may_return, [o for o in orders if o.is_primary]
        obstacle = await self._close_gap(primary_of, is_final=is_final)
        order.resign(may_return=may_return)
        probes = self._tell_members()
        led_orders = list(self._orders_to_hand_over)
        obstacle = obstacle or await self._pass_writes(led_orders, is_final=is_final)
        if obstacle and is_final:
            self._log.warn(
                "the handover has failed, so this stop is a node failure: {obstacle}; "
                "start this node again",
                obstacle=obstacle,
            )
        until = runtime.now() + takeover.probe_s()
        await self._pass_writes(orders, until)
        # Wait for the probes: a member that missed the resignation would send requests
        # to a closed port.
        while order.has_unconfirmed() or (
            runtime.now() < until and not all(one.called for one in probes)
        ):
            await deferLater(runtime.clock, POLL_S[0])

    async def _close_gap(
        self, orders: list[PrimaryOrder], *, is_final: bool = False
    ) -> str | None:
        """
        Pass on the writes, then those made meanwhile, and so on, until a round is quick
        or no quicker than the last.  Return None, or the reason why that has failed.
        """
        quick_s, before_s = QUICK_S + 2 * self.members.longest_delay_s(), math.inf
        with self.primary_order.handing_over():
            while True:
                began = self.runtime.now()
                obstacle = await self._pass_writes(orders, is_final=is_final)
                took_s = self.runtime.now() - began
                if obstacle or not quick_s < took_s < 0.9 * before_s:
                    return obstacle
                before_s = took_s

    async def _pass_writes(
        self,
        orders: list[PrimaryOrder],
        until: float = math.inf,
        *,
        is_final: bool = False,
    ) -> str | None:
        """
        Gossip until the successors have all writes so far.  Return None, or the reason
        why they do not have them.

        :param is_final: whether this is the last chance to pass the writes on.  Only
            then does the node wait for replicas that have no room or no place.
        """
        runtime, committer = self.runtime, self.committer
        replica, state_of = self.replica, self.replica_set.of
        commit, began = replica.last_commit, runtime.now()
        written: VersionVector | None = None
        last_progress: tuple[object, float] = None, began
        had_room_at, successors = began, self._successors
        awaited: list[Name] = []
        committer.kick()
        while names := self._find_receivers(orders, is_final=is_final):
            now = runtime.now()
            # After a failed commit, pass on the writes that are durable.
            is_stored = replica.durable_commit >= commit
            if written is None and (is_stored or committer.is_failing):
                written = replica.durable.vv
            marker = list[object]([replica.durable_commit])
            if written is not None:
                if not (
                    names := [n for n in names if not leq(written, state_of(n).vv)]
                ):
                    return None
                retry_s = max(map(successors.retry_s, names)) if is_final else 0.0
                if any(map(successors.has_room, names)):
                    had_room_at = now
                elif now >= had_room_at + retry_s:
                    no_reason = f"{names[0]} lacks its last writes, and gives no reason"
                    return successors.cause(names[0]) or no_reason
                marker = [
                    (state_of(n).parts_stored, meet(written, state_of(n).vv))
                    for n in names
                ]
                self._gossip_with(names)
            elif committer.is_stalled and not state_of(names[0]).has_place:
                return "its disk has not committed its last writes"
            else:
                had_room_at = now  # The wait for a retry counts from the commit.
                self._gossip_with([n for n in names if not state_of(n).keeps_up])
            if marker != last_progress[0]:
                last_progress = marker, now
            if now >= min(last_progress[1] + STALLED_S, until):
                stuck = f"has made no progress for {STALLED_S:.0f} s"
                if written is None:
                    return f"its disk {stuck}"
                return successors.with_cause(f"{names[0]} {stuck}", names[0])
            awaited = names
            pause_s = min(POLL_S[0] + (now - began) / 10, POLL_S[1])
            await deferLater(runtime.clock, pause_s)
        # No successor is left.  That is no failure if it happens at once, as when nodes
        # are stopped together.
        if not awaited or runtime.now() - began <= self.takeover.probe_s():
            return None
        return successors.with_cause("no other replica takes its writes", awaited[0])

    def _find_receivers(
        self, orders: list[PrimaryOrder], *, is_final: bool
    ) -> list[Name]:
        names = self._successors.find(orders)
        if not names and orders and is_final:
            return self._successors.find_placeless()
        return names

    def _gossip_with(self, names: list[Name]) -> None:
        for name in names:
            self.exchanges.start(name)
