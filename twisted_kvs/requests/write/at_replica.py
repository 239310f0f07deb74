"""
Executes a routed or forwarded write request at this replica, once the replica has all
that the request needs: its large values, the writes that it depends on, and its keys,
which a long step may have locked.

Rules: R3, write; R22, repeated requests; R23, the primary; R25, staleness;
R52, long steps.
"""

from __future__ import annotations

from attrs import define
from msgspec.structs import replace
from twisted.internet.task import deferLater

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.commands.meter import RunLong
from twisted_kvs.core.errors import (
    NotPrimary,
)
from twisted_kvs.core.messages.results import Result
from twisted_kvs.core.pages.tree import NotReady
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.early_answers.at_primary import EarlyAnswers
from twisted_kvs.requests.freshness.catch_up_check import CatchUpCheck
from twisted_kvs.requests.freshness.causal_fetch import CausalFetch
from twisted_kvs.requests.freshness.staleness import StalenessBound
from twisted_kvs.requests.request import KeyRequest

from .acks import as_slow_disk
from .coalescer import WriteCoalescer
from .large_writes import LargeWrites
from .long_writes import LongWrites
from .retries import Retries

LOCK_RETRY_S = 0.02
"""The pause before a write is tried again whose key a long step has locked (R52)."""


@define(eq=False, repr=False, slots=False)
class ReplicaWrites:
    """Lets a write request wait for what it needs at this replica."""

    _runtime: Runtime
    _replica_set: ReplicaSet
    _replica: Replica
    _door: Door
    _catch_up_check: CatchUpCheck
    _causal_fetch: CausalFetch
    _staleness_bound: StalenessBound
    _early_answers: EarlyAnswers
    _retries: Retries
    _large_writes: LargeWrites
    _coalescer: WriteCoalescer
    _long_writes: LongWrites

    async def execute(self, request: KeyRequest) -> Result:
        """
        Execute a write request at this node, after waiting for the writes that its
        causal payload names.
        """
        if self._retries.find(request) is None:
            self._catch_up_check.check(request)
            if request.is_large:
                return await self._large_writes.preload(request, self.execute)
            request, _ = await self._staleness_bound.prepare(request)
            if request.options.early and (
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
        while True:
            try:
                return await self._execute_now(request)
            except RunLong:
                return await self._long_writes.execute(request)
            except NotReady:
                if self._runtime.now() + LOCK_RETRY_S > request.starts_by:
                    raise
            await deferLater(self._runtime.clock, LOCK_RETRY_S)
            request.check_client()

    async def _execute_now(self, request: KeyRequest) -> Result:
        executing = self._coalescer.execute(request)
        # Set a timeout: the request has used some of its time, or was forwarded with a
        # short limit.
        began = self._runtime.now()
        limit_s = max(request.limit - began, 0) + self._runtime.settings.push_ack_s
        try:
            return await executing.addTimeout(
                limit_s, self._runtime.clock, as_slow_disk
            )
        except NotPrimary as error:
            raise NotPrimary(str(error), self._runtime.now() - began) from None
