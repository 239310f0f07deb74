"""
Answers a routed read at this replica, for its own client or for a node that has
forwarded the read.

The read first waits for all writes that it must see: those within its staleness bound,
and those of its payload.  ``store_reads/durable_reads.py`` then reads the store.

Rule: R14, read.
"""

from __future__ import annotations

from attrs import define
from msgspec.structs import replace

from twisted_kvs.core.messages.requests import COUNTS, Operation
from twisted_kvs.core.messages.results import Result
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.early_answers.reads import EarlyReads
from twisted_kvs.requests.feed.watching import Watches
from twisted_kvs.requests.freshness.catch_up_check import CatchUpCheck
from twisted_kvs.requests.freshness.staleness import StalenessBound
from twisted_kvs.requests.read.missing_writes import MissingWrites
from twisted_kvs.requests.read.sick_disks import SickDisks
from twisted_kvs.requests.request import Demoted, KeyRequest
from twisted_kvs.requests.store_reads.durable_reads import DurableReads
from twisted_kvs.requests.store_reads.listing_throttle import ListingThrottle


@define(eq=False, repr=False, slots=False)
class ReplicaReads:
    """Gets the writes that a read must see, and then answers it at this node."""

    _door: Door
    _catch_up_check: CatchUpCheck
    _standing: OwnStanding
    _staleness_bound: StalenessBound
    _missing_writes: MissingWrites
    _sick_disks: SickDisks
    _throttle: ListingThrottle
    _watches: Watches
    _early_reads: EarlyReads
    _durable_reads: DurableReads

    async def read(self, request: KeyRequest) -> Result:
        """
        Answer a read at this node, after pulling from other members if the client has
        bounded the staleness.
        """
        self._catch_up_check.check(request)
        if not request.options.steps:  # A step checks each key when it uses it.
            for key in (*request.keys, *request.options.read.selection.keys):
                self._door.check_key(key)
        names = self._standing.stand_ins()
        if names and (
            found := await self._sick_disks.read_at_stand_ins(request, names)
        ):
            return found
        was_serving = self._standing.serves
        request, since = await self._staleness_bound.prepare(request)
        if lost := await self._early_reads.fetch_unsettled(request):
            return lost
        result = await self._read_here(request)
        if was_serving and not (self._standing.serves or result.fresh or request.waits):
            raise Demoted("this node is no longer a serving replica; try again")
        # If another replica has answered, it has set the staleness already.
        if since is None or result.staleness_s is not None:
            return result
        return self._staleness_bound.with_staleness(result, since)

    async def _read_here(self, request: KeyRequest) -> Result:
        """Answer a read here, after waiting for the writes of its payload."""
        if request.waits:
            request = self._sick_disks.with_shown_writes(request)
            if result := await self._sick_disks.read_during_commit(request):
                return result
        is_count = request.options.read.selection == COUNTS
        if request.operation is Operation.KEYS and not is_count:
            await self._throttle.wait()
        if self._missing_writes.concern(request):
            request = await self._missing_writes.fetch(request)
            answer = await self._missing_writes.read_elsewhere(request)
            if answer is not None:
                return answer
        if request.operation is Operation.WATCH:
            return await self._watches.answer_relay(request)
        if self._early_reads.concern(request):
            result = await self._early_reads.read(request)
        else:
            result = await self._durable_reads.read(request)
        if self._standing.misses_writes and not request.is_barrier:
            return replace(result, fresh=False)
        return result
