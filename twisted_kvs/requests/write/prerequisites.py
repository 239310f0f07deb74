"""
Fetches the writes that a write request must see, before this replica executes it.

Say that a client creates a key at one replica, and then deletes it at another that the
write has not reached yet.  A ``DELETE`` with ``If-Match`` would fail there, although
the client has the key's ETag.

Rules: R3, write; R23, the primary; R25, staleness; R55, early answers.
"""

from __future__ import annotations

from attrs import define
from msgspec.structs import replace

from twisted_kvs.core.messages.results import Rejected
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.early_answers.at_primary import EarlyAnswers
from twisted_kvs.requests.freshness.causal_fetch import CausalFetch
from twisted_kvs.requests.freshness.staleness import StalenessBound
from twisted_kvs.requests.request import KeyRequest


@define(eq=False, repr=False, slots=False)
class Prerequisites:
    """Pulls what a write request depends on from other replicas."""

    _replica_set: ReplicaSet
    _replica: Replica
    _door: Door
    _causal_fetch: CausalFetch
    _staleness_bound: StalenessBound
    _early_answers: EarlyAnswers

    async def fetch(self, request: KeyRequest) -> KeyRequest | Rejected:
        """
        Wait for the writes that a request depends on, as far as it has time.

        :returns: the request to execute, or a rejection if such writes are lost.
        """
        request, _ = await self._staleness_bound.prepare(request)
        if request.options.unsettled and (
            error := await self._early_answers.fetch(request)
        ):
            return error
        if self._door.lacks(request):
            wait = (
                self._causal_fetch.for_read
                if request.reads_values
                else self._causal_fetch.for_write
            )
            await wait(request.key, request.payload.vector, request.deadline)
            payload = self._replica.durable.expand(request.payload)
            request = replace(request, payload=payload)
        if request.conditional and self._door.lacks_etag(request):
            await self._staleness_bound.pull_from(
                self._replica_set.serving_peers(), request
            )
        return request
