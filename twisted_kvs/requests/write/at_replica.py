"""
Executes a routed or forwarded write request at this replica, once the replica has all
that the request needs: its large values, the writes that it depends on, and its keys,
which a long step may have locked.

Rules: R3, write; R22, repeated requests; R52, long steps.
"""

from __future__ import annotations

from attrs import define
from msgspec.structs import replace
from twisted.internet.task import deferLater

from twisted_kvs.commands.meter import RunLong
from twisted_kvs.core.messages.results import Rejected, Result
from twisted_kvs.core.pages.tree import NotReady
from twisted_kvs.requests.freshness.catch_up_check import CatchUpCheck
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.runtime.environment import Runtime

from .acks import as_slow_disk
from .coalescer import WriteCoalescer
from .large_writes import LargeWrites
from .long_writes import LongWrites
from .prerequisites import Prerequisites
from .replaced_values import LoadsReplaced
from .retries import Retries

LOCK_RETRY_S = 0.02
"""The pause before a write is tried again whose key a long step has locked, or which
has more values to load."""


@define(eq=False, repr=False, slots=False)
class ReplicaWrites:
    """Lets a write request wait for what it needs at this replica."""

    _runtime: Runtime
    _catch_up_check: CatchUpCheck
    _prerequisites: Prerequisites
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
            fetched = await self._prerequisites.fetch(request)
            if isinstance(fetched, Rejected):
                return fetched
            request = fetched
        runtime = self._runtime
        loads_until = runtime.now() + runtime.settings.redis_wait_s
        while True:
            began = runtime.now()
            executing = self._coalescer.execute(request)
            # Set a timeout: the request has used some of its time, or was forwarded
            # with a short limit.
            left_s = max(request.limit - runtime.now(), 0)
            limit_s = left_s + runtime.settings.push_ack_s
            try:
                return await executing.addTimeout(limit_s, runtime.clock, as_slow_disk)
            except RunLong:
                return await self._long_writes.execute(request)
            except NotReady as error:
                is_loading = isinstance(error, LoadsReplaced) and began < loads_until
                is_loading &= not request.is_forwarded
                if not is_loading and runtime.now() + LOCK_RETRY_S > request.starts_by:
                    raise
            await deferLater(runtime.clock, LOCK_RETRY_S)
            if is_loading:
                # The request is making progress, so this time does not count.
                took_s = runtime.now() - began
                request = replace(request, deadline=request.deadline + took_s)
            request.check_client()
