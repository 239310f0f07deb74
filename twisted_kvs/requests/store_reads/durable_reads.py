"""
The last stage of a routed read: reads the committed state of this node's store.

Rules: R14, read; R24, lists; R39, sites.
"""

from __future__ import annotations

from attrs import define

from twisted_kvs.commands.meter import RunLater, RunLong
from twisted_kvs.core.errors import TooLarge, ValueDamaged
from twisted_kvs.core.messages.options import NO_OPTIONS, RequestOptions
from twisted_kvs.core.messages.requests import COUNTS, Operation, meets
from twisted_kvs.core.messages.results import Listed, Read, Rejected, Result
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.values import DAMAGED
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.requests.freshness.catch_up_check import CatchUpCheck
from twisted_kvs.requests.freshness.causal_fetch import CausalFetch
from twisted_kvs.requests.read_state import DURABLE
from twisted_kvs.requests.request import SEVERAL_KEYS, KeyRequest
from twisted_kvs.runtime.environment import Runtime

from .listing_throttle import ListingThrottle
from .queries import LocalQueries

RELISTS_MAX = 3
"""How often a page of a listing is read again if it is stale only because pushes of new
writes are still on their way."""


@define(eq=False, repr=False, slots=False)
class DurableReads:
    """Answers a read from the durable state, with the writes that this node has."""

    _runtime: Runtime
    _replica: Replica
    _catch_up_check: CatchUpCheck
    _standing: OwnStanding
    _causal_fetch: CausalFetch
    _queries: LocalQueries
    _throttle: ListingThrottle

    def show(
        self, key: str, payload: Payload, options: RequestOptions = NO_OPTIONS
    ) -> Read:
        """
        Read a key from this node's durable state at once, even if writes are missing.

        :raises ValueDamaged: if another replica should be asked for the value.
        """
        read = self._replica.read(key, payload, wall_us=self._runtime.wall_us())
        version = read.version
        if (
            version is not None
            and version.value == DAMAGED
            and not meets(read.etag, options.read.unless)
        ):
            raise ValueDamaged("a value is damaged on the disk of this node")
        return self._standing.mark_if_stale(self._queries.with_elements(read))

    async def read(self, request: KeyRequest) -> Result:
        """Answer a GET, a query, a listing or a request for the versions of a key."""
        if request.operation is Operation.GET:
            return self.show(request.key, request.payload, request.options)
        await self._queries.wait_for_turn(request)
        # Check again: meanwhile this node may have reached a replica with the data.
        self._catch_up_check.check(request)
        while request.operation is Operation.QUERY:
            try:
                replied = self._queries.query(request, DURABLE)
                # A barrier, an empty read, asks only whether the primary has the writes
                # of the payload, so it needs no other mark of staleness.
                is_barrier = self._standing.serves and request.is_barrier
                return replied if is_barrier else self._standing.mark_if_stale(replied)
            except RunLater:
                await self._queries.wait_for_turn(request)
            except RunLong:
                return self._standing.mark_if_stale(
                    await self._queries.query_long(request)
                )
        listing = await self._list(request)
        for _ in range(RELISTS_MAX):
            is_stale = isinstance(listing, Listed) and not listing.fresh
            if not (is_stale and self._standing.is_fresh):
                break
            # Fetch and list again: a key of the page depends on writes whose push is
            # still on its way.
            vector = listing.payload.vector
            await self._causal_fetch.for_read(SEVERAL_KEYS, vector, request.deadline)
            if self._replica.lacks(SEVERAL_KEYS, vector):
                break
            listing = await self._list(request)
        return listing

    async def _list(self, request: KeyRequest) -> Result:
        """Return a page of a listing, or the versions of a key, from this store."""
        if request.options.read.selection == COUNTS:
            return self._standing.mark_if_stale(await self._queries.count_keys(request))
        began = self._runtime.now()
        try:
            if request.operation is Operation.KEYS:
                return self._standing.mark_if_stale(self._queries.list_keys(request))
            return self._standing.mark_if_stale(self._queries.list_versions(request))
        except TooLarge as error:
            # Return the error, so that no other replica is asked: it would agree.
            return Rejected.of(error)
        finally:
            self._throttle.charge(self._runtime.now() - began)
