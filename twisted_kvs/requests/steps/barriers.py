"""
Waits until the primary of this site has writes that were made at another site.

A barrier is a read without commands.  The primary answers it when it has the writes of
the barrier's causal payload, and adds all its own writes to that payload.
``step_requests.py`` shows what goes wrong without barriers.

Rule: R39, sites.
"""

from __future__ import annotations

import math
from contextlib import suppress

from attrs import define
from twisted.internet.task import deferLater

from twisted_kvs.cluster.sites import Sites
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.options import Placement, RequestOptions
from twisted_kvs.core.messages.results import Replied
from twisted_kvs.core.payload import Payload
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.reads import ReadRequests
from twisted_kvs.requests.routing.policy import RETRY_S
from twisted_kvs.runtime.environment import Runtime


@define(eq=False, repr=False, slots=False)
class Barriers:
    """Sends barriers to the primary of this site."""

    _runtime: Runtime
    _sites: Sites
    _primary_order: PrimaryOrder
    _reads: ReadRequests

    def __attrs_post_init__(self) -> None:
        self._failed_at = -math.inf
        """When ``bring_to_site`` last gave up."""

    def has_failed_lately(self) -> bool:
        """Whether this site may still lack the writes of a step that has just run."""
        runtime = self._runtime
        return runtime.now() < self._failed_at + runtime.settings.lost_dots_s

    def are_needed(self, site: str) -> bool:
        """Whether a request for the primary of a site leaves this site's primary."""
        if site == self._sites.own:
            return False
        # Without local keys, a primary at this site has all the writes of the site.
        first = self._primary_order.first
        is_here = first is not None and self._sites.is_local(first)
        return self._runtime.key_rules.has_local_keys or not is_here

    async def bring_to_site(self, past: Payload) -> None:
        """
        Wait until this site has the writes of a step that the cluster's primary has
        run, even if a disk is slow.  Give up if that primary cannot supply them.
        """
        runtime, at_primary = (
            self._runtime,
            RequestOptions(placement=Placement(ordered=True)),
        )
        until = runtime.now() + runtime.settings.failover_s
        while not await self.barrier(past):
            if runtime.now() >= until or not await self._send_barrier(past, at_primary):
                self._failed_at = runtime.now()
                return
            await deferLater(runtime.clock, RETRY_S)

    async def barrier(self, past: Payload) -> Payload | None:
        """
        Wait until the primary of this site has the writes of a payload.

        :returns: a payload with all that the primary has; None if writes are missing.
        """
        options = RequestOptions(
            placement=Placement(
                ordered=not self._sites.is_solitary, site=self._sites.own
            )
        )
        return await self._send_barrier(past, options)

    async def _send_barrier(
        self, past: Payload, options: RequestOptions
    ) -> Payload | None:
        with suppress(KVSError):
            found = await self._reads.barrier(past, options)
            return found.payload if isinstance(found, Replied) and found.fresh else None
        return None
