"""
Lists keys for a node's Redis clients, as for ``SCAN`` and ``DBSIZE``.

Rule: R24, lists.
"""

from __future__ import annotations

from attrs import define

from twisted_kvs.core.messages.options import Placement, ReadOptions, RequestOptions
from twisted_kvs.core.messages.requests import Operation, Selection
from twisted_kvs.core.messages.results import Listed
from twisted_kvs.requests.reads import ReadRequests
from twisted_kvs.requests.request import SEVERAL_KEYS
from twisted_kvs.requests.session_past import SessionPast
from twisted_kvs.requests.steps.barriers import Barriers
from twisted_kvs.requests.steps.routes import StepRoutes
from twisted_kvs.requests.steps.sending import Routing


@define(eq=False, repr=False, slots=False)
class SessionListings:
    """Reads the pages of listings, which include all writes that clients have seen."""

    _past: SessionPast
    _reads: ReadRequests
    _step_routes: StepRoutes
    _barriers: Barriers

    async def page(self, selection: Selection, routing: Routing) -> Listed:
        """Return a page of a listing that includes all writes seen by clients."""
        options = RequestOptions(
            max_staleness_s=0.0 if routing.recent else None,
            read=ReadOptions(selection=selection),
            placement=Placement(
                ordered=routing.ordered and self._step_routes.goes_elsewhere(routing),
                outlasts_failover=routing.outlasts_failover,
                site=routing.site,
            ),
        )
        await self._past.settle()
        past = self._past.payload
        if leaves_site := self._barriers.are_needed(routing.site):
            past = await self._barriers.barrier(past) or past
        page = await self._reads.route_read(
            Operation.KEYS, SEVERAL_KEYS, past, options, waits=True
        )
        if leaves_site:
            await self._barriers.bring_to_site(page.payload)
        self._past.learn_result(page)
        assert isinstance(page, Listed), page
        return page
