"""
Routes the reads of this node's clients that take no shortcut.

If this node is a serving (caught-up) replica, it answers a read itself; else it
forwards the read to such a replica.  Two kinds of answer lead to a second round: one
that asks for more time, and one that may lack writes because all disks fail.
"""

from __future__ import annotations

from attrs import define
from msgspec.structs import replace

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import Overloaded
from twisted_kvs.core.messages.requests import Operation
from twisted_kvs.core.messages.results import Result
from twisted_kvs.requests.budget import Budget
from twisted_kvs.requests.read.at_replica import ReplicaReads
from twisted_kvs.requests.read.sick_disks import SickDisks
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.requests.routing.router import Router
from twisted_kvs.runtime.environment import Runtime


@define(eq=False, repr=False, slots=False)
class RoutedReads:
    """Hands a client's read to the router, and repeats it if that is needed."""

    _runtime: Runtime
    _router: Router
    _sick_disks: SickDisks
    _replica_reads: ReplicaReads

    async def answer(
        self, request: KeyRequest, budget: Budget, replicas: list[Name] | None = None
    ) -> Result:
        """
        Return the result of a read, from the first node that can answer it.

        :param replicas: the replicas to try first, for a GET that has left its batch.
        """
        read_here = self._replica_reads.read
        return await self._router.answer(request, budget, read_here, replicas)

    async def answer_newest(self, request: KeyRequest, budget: Budget) -> Result:
        """Route a read, and repeat that of a Redis client if all disks fail."""
        result = await self.answer(request, budget)
        options, disks = request.options, self._sick_disks
        shows_data = options.steps or request.operation is Operation.KEYS
        is_plain = request.waits and shows_data and not options.placement.majority
        if is_plain and disks.no_replica_can_store(options.placement.site):
            return await disks.read_newest(request, result, self._replica_reads.read)
        return result

    async def query(self, request: KeyRequest, budget: Budget) -> Result:
        """Route read-only steps, and repeat them if they need more time."""
        result = await self.answer_newest(request, budget)
        if not result.needs_more_time:
            return result
        if request.options.placement.majority:
            raise Overloaded("the commands read too much for the time of this request")
        # The commands read too much for the usual time limit, so repeat them with a
        # longer one.  Otherwise the replica would look dead, and a proxy would answer
        # that the keys have no values.
        request = replace(
            request,
            options=request.options.for_patient_read(),
            payload=result.payload,
            deadline=self._runtime.now() + self._runtime.settings.request_s,
        )
        return await self._router.read_large(request, budget, self._replica_reads.read)
