"""
Tells the primary whether it has every write that had finished when a request arrived.

A member finishes a plain write without the primary if the primary does not answer.  The
primary believes that member alive for three more seconds::

    the primary is cut off
    PUT k old    at node 1: 201
    DEL k        at the primary, a second later: 0, and nothing is written
    the partition heals; GET k is "old"

So a sign of life proves nothing.  The primary is sure of a member only if it has pulled
from it after the request arrived, or has a lease from an earlier pull
(``replication/pushes/primary_copies.py``).  Otherwise the request waits until the
members have been asked.  If one does not answer, the ``DEL`` writes a tombstone.

While requests need the leases, the primary renews them in the background.  So only the
first request after a pause waits for a round trip, and an idle cluster sends nothing.

``Deletes`` asks before it skips a tombstone, and ``PrimaryChecks`` before it checks the
condition of an HTTP client.  The cases are in
``protocol/test_finished_writes.py``.

Rules: R9, delete; R23, the primary; R25, staleness.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from attrs import define
from twisted.internet.defer import Deferred, DeferredList

from twisted_kvs.cluster.members import Members
from twisted_kvs.commands.meter import RunLater
from twisted_kvs.core.causality import Name
from twisted_kvs.replication.catch_up.pulls import Pulls
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.runtime.environment import Runtime


class MustAskMembers(RunLater):
    """A request must run again after ``FinishedWrites.ask``."""


@define(eq=False, repr=False, slots=False)
class FinishedWrites:
    """Finds and asks the members whose finished writes this node may lack."""

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _pulls: Pulls

    def __attrs_post_init__(self) -> None:
        self._lease_s = self._runtime.settings.primary_copy_s
        self._asked_at = -math.inf
        """When the last wait for members began that has ended."""
        self._renewed_at = -math.inf
        self._silent_until = -math.inf
        """Until when deletes do not wait again, after a member has not answered."""

    def has_all(self, request: KeyRequest) -> bool:
        """
        Return whether this node is sure to have each write that had finished when a
        request arrived.

        :raises MustAskMembers: if asking them may make it sure.
        """
        members = self._members
        if members.leaving():
            return False
        if not (unsure := self._unsure(request)):
            self._renew()
            return True
        may_help = self._runtime.now() >= self._silent_until
        if (
            may_help
            and not self._was_asked(request)
            and all(map(self._answers, unsure))
        ):
            raise MustAskMembers
        return False

    def check_asked(self, request: KeyRequest) -> None:
        """
        Check that this node has the finished writes of the members that it reaches.

        :raises MustAskMembers: if it may lack some, and has not asked for them, or is
            still receiving them.
        """
        if not any(map(self._answers, self._unsure(request))):
            self._renew()
        elif not self._was_asked(request) or (
            self._pulls.receiving and self._plan_asking(request)[0]
        ):
            raise MustAskMembers

    def ask(self, request: KeyRequest) -> Deferred[None]:
        """Pull from the members, and wait briefly for their writes; never fails."""
        runtime, settings = self._runtime, self._runtime.settings
        names, limit_s = self._plan_asking(request)
        self._renewed_at = began = runtime.now()

        def end(_: object) -> None:
            self._asked_at = max(self._asked_at, began)
            if not set(names).isdisjoint(self._unsure(request)):
                self._silent_until = runtime.now() + settings.peer_skip_s

        pulled = DeferredList(self._pull(names), consumeErrors=True)
        return pulled.addTimeout(max(limit_s, 0), runtime.clock).addBoth(end)

    def _plan_asking(self, request: KeyRequest) -> tuple[list[Name], float]:
        """Return the members that can answer in time, and how long to wait for them."""
        settings, sites = self._runtime.settings, self._members.sites
        names = [*filter(self._answers, self._unsure(request))]
        # Allow two round trips: a pull that is under way comes first.
        limit_s = settings.ask_tried_s + 2 * sites.longest_delay_s(names)
        left_s = request.limit - 2 * settings.answer_reserve_s - self._runtime.now()
        limit_s = min(limit_s, left_s)
        # Leave the time to the commit if a member's answer would come too late anyway.
        return [name for name in names if sites.round_trip_s(name) < limit_s], limit_s

    def _was_asked(self, request: KeyRequest) -> bool:
        return self._asked_at >= request.arrived_at

    def _answers(self, name: Name) -> bool:
        return name in self._members.alive() and not self._members.skipped(name)

    def _unsure(self, request: KeyRequest) -> list[Name]:
        """List the members that may have finished a write which this node lacks."""
        runtime, replica_set = self._runtime, self._replica_set
        age_s = max(runtime.now() - request.arrived_at, 0)
        leased = runtime.moment(age_s + self._lease_s)
        return [
            name
            for name in sorted(self._members.peers)
            if replica_set.last_lease(name).before(leased)
            and replica_set.has_all_until(name).before(runtime.moment(age_s))
        ]

    def _renew(self) -> None:
        """Renew the leases when half of their time is over."""
        now = self._runtime.now()
        if now - self._renewed_at >= self._lease_s / 2:
            self._renewed_at = now
            # Skip a member whose lease would end before the next one arrives.  The pull
            # would only delay that of the next request.
            delay_s, peers = self._members.sites.delay_s, sorted(self._members.peers)
            near = [name for name in peers if 2 * delay_s(name) < self._lease_s]
            self._pull([*filter(self._answers, near)])

    def _pull(self, names: Sequence[Name]) -> list[Deferred[bool]]:
        connect_s = self._runtime.settings.connect_s
        return [self._pulls.pull(name, connect_s=connect_s) for name in names]
