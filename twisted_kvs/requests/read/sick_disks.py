"""
Keeps reads fast and in order while a disk stalls or is full.

A replica normally answers a read from its own disk.  In three situations that disk
lacks a write which the client should see, and waiting would not help.

**One disk is full, or its database is locked.**  That replica stores no write of its
peers, for as long as the fault lasts::

    SET access revoked    at the primary: OK
    GET access            at the full replica, a minute later: "granted"

So it lets a healthy replica answer (``read_at_stand_ins``).  If none does, it marks its
own answer as stale.

**The primary's disk stalls.**  The other replicas can get a write while the primary
still syncs it, so they can have the write first::

    SET k new    primary: the sync hangs, its disk has "old"    replica: stores "new"
    GET k        forwarded by a replica whose clients may have seen "new";
                 the primary waits briefly for its disk, then asks a replica: "new"
    GET k        from any other client: the primary's disk would answer "old"

The second read must not go back in time.  So once a peer has answered in its place, the
primary lets peers answer all its reads, until the sync ends (``read_during_commit``).

**All disks are full.**  Replicas normally fetch a write that they lack, but they could
not store it.  If only node 1 had room for ``MSET k new added 1``, the other replicas
would go on showing "old".  So a read asks all near replicas, and takes the newest
answer (``read_newest``).

``ReplicaReads`` calls the first two methods, and ``RoutedReads`` the third.  The last
two are for Redis clients only.  An HTTP answer can be marked as stale instead; a Redis
reply has no place for such a mark.

The examples are ``test_reads_go_to_a_healthy_replica``, ``test_no_read_goes_back`` and
``test_all_disks_fail``, in ``protocol/test_sick_disks.py``.  See
``docs/internals/protocol/replication.md``.

Rules: R8, eager push; R14, read; R30, one order for Redis clients.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace
from twisted.internet.defer import ensureDeferred

from twisted_kvs.cluster.members import Members
from twisted_kvs.commands.replies import SentBack, pack_reply
from twisted_kvs.core.causality import Name, join, leq, meet, restrict
from twisted_kvs.core.errors import NotServing, Overloaded, ValueDamaged
from twisted_kvs.core.messages.results import Listed, Replied, Result
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.replication.speculation import SpeculativeWrites
from twisted_kvs.requests.request import TOO_BUSY, KeyRequest
from twisted_kvs.requests.routing.forwarding import Forwarder
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer

NO_COMPLETE_REPLICA = (
    "all disks fail, and no replica has all writes of these keys; try again"
)


@dataclass(eq=False, repr=False)
class SickDisks:
    """Answers a read at other replicas if a disk holds it up or hides a write."""

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    speculative: SpeculativeWrites
    replica: Replica
    committer: Committer
    primary_order: PrimaryOrder
    forwarder: Forwarder

    async def read_at_stand_ins(
        self, request: KeyRequest, names: Sequence[Name]
    ) -> Result | None:
        """
        Return the answer of one of these replicas; None if this node must answer.

        A forwarded read is not passed on: two replicas whose disks have just filled up
        would send it to and fro.
        """
        if request.is_forwarded or request.needs_primary or request.is_barrier:
            return None
        targets = [name for name in self.forwarder.targets() if name in names]
        with suppress(Overloaded):
            return await self.forwarder.forward(request, targets)
        return None

    def with_shown_writes(self, request: KeyRequest) -> KeyRequest:
        """
        Add to a read's payload the writes that peers have shown when they answered in
        place of this node, so that the read cannot show an older state.
        """
        if not (shown := self.speculative.shown_by_peers()):
            return request
        vector, lamport = request.payload
        return replace(request, payload=Payload(join(vector, shown), lamport))

    async def read_during_commit(self, request: KeyRequest) -> Result | None:
        """
        Wait for this node's commit if a read must see its writes.  If the commit is
        slow, return the answer of a peer that has the writes; otherwise return None.

        :raises Overloaded: if the request's time is up.
        """
        replica_set, replica = self.replica_set, self.replica
        own_vv = restrict(request.payload.vector, [replica.actor])
        is_slow = bool(shown := self.speculative.shown_by_peers())
        needed = join(own_vv, meet(shown, replica.applied_vv))
        while replica.is_committing(own_vv) and not leq(needed, replica.durable.vv):
            if is_slow and not request.options.placement.majority:
                peers = self.forwarder.targets()
                holders = [n for n in peers if leq(own_vv, replica_set.of(n).vv)]
                if (found := await self._ask(request, holders)) and found.fresh:
                    self.speculative.note_shown(found.payload.vector)
                    return found
            if await self.committer.commit_within(0) or self.committer.is_failing:
                break
            if self.runtime.now() >= request.starts_by:
                raise Overloaded(TOO_BUSY)
            is_slow = True
        return None

    def no_replica_can_store(self, site: str) -> bool:
        """Whether no replica in the failover order can store the writes of peers."""
        return self.primary_order.of(site).no_replica_can_store

    async def read_newest(
        self,
        request: KeyRequest,
        first: Result,
        read_here: Callable[[KeyRequest], Awaitable[Result]],
    ) -> Result:
        """
        Repeat a read at all near replicas, and return the result that covers the writes
        of all other results.  If no result does and the read has a single key, the
        writes are concurrent, and ``first`` is returned.

        :param read_here: runs the read at this node.
        :raises NotServing: if the read has several keys, and no result covers the rest.
        """
        # Drop the payload: it may name writes of other keys, which no one replica has.
        request = replace(request, payload=EMPTY_PAYLOAD)
        # Do not let each replica finish a long read.  A result that needs more time
        # names its writes, too, and the caller repeats the read once with that payload.
        request = request.with_attempt(patient=False)
        sites, peers = self.members.sites, self.replica_set.serving_peers()
        requests = [self._ask(request, [n]) for n in peers if not sites.is_distant(n)]
        results = [await answer for answer in [*map(ensureDeferred, requests)]]
        if results and self.replica.holds_all:
            with suppress(NotServing, ValueDamaged):
                results.append(await read_here(_unordered(request)))
        answers = [answer for answer in results if isinstance(answer, Replied | Listed)]
        # Ignore the stale marks of these answers: a replica sets one if another has any
        # further write.  A stale ``first`` may name writes that it does not show.
        for answer in (first, *answers) if first.fresh else answers:
            if all(leq(one.shown_vv, answer.shown_vv) for one in answers):
                return answer
        if not answers or len(request.keys) == 1:
            return first
        if len(request.options.steps) > 1:
            # Let the steps be sent again one by one: they only share a request, so
            # different replicas may answer them.
            return Replied(replies=[pack_reply(SentBack.ALONE)], payload=EMPTY_PAYLOAD)
        raise NotServing(NO_COMPLETE_REPLICA)

    async def _ask(self, request: KeyRequest, names: Sequence[Name]) -> Result | None:
        deadline = self.runtime.now() + self.runtime.settings.request_s
        unordered = replace(_unordered(request), deadline=deadline)
        return await self.forwarder.forward(unordered, names) if names else None


def _unordered(request: KeyRequest) -> KeyRequest:
    # Drop the staleness bound, too: a distant site would make each answer stale.
    return request.with_options(max_staleness_s=None).with_placement(ordered=False)
