"""
Handles a read whose causal payload names writes that this replica lacks.

The replica pulls them (``freshness/causal_fetch.py`` has an example).  If they do not
arrive in time, it passes the read to a replica that has them.  If that fails, too, it
answers the read itself, and marks the answer as stale.

Rules: R14, read; R39, sites.
"""

from __future__ import annotations

import msgspec
from attrs import define

from twisted_kvs.core.causality import VersionVector, leq
from twisted_kvs.core.errors import Overloaded
from twisted_kvs.core.gc.retired_actors import has_marker
from twisted_kvs.core.messages.results import Result
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.lost_writes import LostWrites
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.requests.freshness.causal_fetch import CausalFetch
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.requests.routing.forwarding import Forwarder
from twisted_kvs.storage.committer import Committer


@define(eq=False, repr=False, slots=False)
class MissingWrites:
    """Fetches the writes that a read must see, or sends the read to where they are."""

    _replica_set: ReplicaSet
    _replica: Replica
    _committer: Committer
    _causal_fetch: CausalFetch
    _forwarder: Forwarder
    _lost_writes: LostWrites

    def concern(self, request: KeyRequest) -> bool:
        """Whether this node lacks writes that a read must see."""
        return bool(self._replica.lacks(request.key, request.payload.vector))

    async def fetch(self, request: KeyRequest) -> KeyRequest:
        """
        Pull the missing writes, until time is up.  Return the request with its payload
        expanded: this node may have learned of retired actors meanwhile.
        """
        key, payload = request.key, request.payload
        await self._causal_fetch.for_read(key, payload.vector, request.deadline)
        payload = self._replica.durable.expand(payload)
        return msgspec.structs.replace(request, payload=payload)

    async def read_elsewhere(self, request: KeyRequest) -> Result | None:
        """
        Return another replica's answer if writes are still missing after ``fetch``;
        None if this node must answer the read.
        """
        vector = request.payload.vector
        if not (missing := self._replica.lacks(request.key, vector)):
            return None
        answer = await self._ask_holders(request, missing)
        if answer is None and not has_marker(vector):
            self._lost_writes.note_unmet_read(vector)
        return answer

    async def _ask_holders(
        self, request: KeyRequest, missing: VersionVector
    ) -> Result | None:
        """
        Forward a read to a replica that is known to have the writes which this node
        lacks; return None if none answers.

        This node may be unable to get them itself: its disk is full, or a bad
        connection loses large messages.
        """
        if request.is_barrier and not self._committer.falls_behind:
            return None  # A barrier asks whether this very node has the writes.
        targets = [
            name
            for name in self._forwarder.targets()
            if leq(missing, self._replica_set.of(name).vv)
        ]
        try:
            return await self._forwarder.forward(
                request.with_placement(ordered=False), targets
            )
        except Overloaded:
            return None
