"""
Keeps the acknowledged writes of a very large command from being lost with the primary.

A transaction with an ``MSET`` of thousands of keys is staged: stored in parts, and
invisible until all are stored.  The node pushes no such batch to its peers.  If it
answered right after its commit and then lost its disk, no replica would have the keys.

So the node starts gossip with all caught-up replicas at once, and these pull the batch.
The answer waits until a near replica has it, for a time that grows with its size.

``LongBatches.store`` calls ``wait``.  The test is ``test_reply_waits_for_a_copy`` in
``resp/test_long_steps.py``, with 40 keys and a lower limit for staging.

Rules: R3, write; R52, long steps.
"""

from __future__ import annotations

from itertools import filterfalse

from attrs import define
from msgspec.structs import replace
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import deferLater

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.results import Result, WriteOutcome
from twisted_kvs.core.settings import transfer_s
from twisted_kvs.replication.gossip.running import Exchanges
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.requests.in_flight import InFlight
from twisted_kvs.runtime.environment import Runtime

from .acks import POLL_MAX_S, POLL_S
from .batch import OpenBatch

_PULLED_S = 0.0005
"""How long the answer may wait for a copy, for each staged version."""


@define(eq=False, repr=False, slots=False)
class StagedCopies:
    """Tells replicas of a staged batch, and waits until one has it."""

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _exchanges: Exchanges
    _in_flight: InFlight

    async def wait(self, answer: Deferred[Result], batch: OpenBatch) -> Result:
        """Wait until a near replica has pulled a staged batch, or time is up."""
        runtime, replica_set, result = self._runtime, self._replica_set, await answer
        if not (
            batch.accepted and isinstance(result, WriteOutcome) and result.executed
        ):
            return result
        for name in replica_set.serving_peers():
            ensureDeferred(self._announce(name))
        settings, dot, wait_s = runtime.settings, result.executed.last, POLL_S
        wanted = max(settings.write_copies, batch.accepted[0].request.options.copies)
        until = runtime.now() + settings.push_ack_s + transfer_s(batch.size)
        until += _PULLED_S * (len(batch.values) + len(batch.unread))
        while replica_set.copies(dot) < wanted and runtime.now() < until:
            lacking = set(replica_set.serving_peers()) - set(replica_set.holders(dot))
            near = sorted(filterfalse(self._members.sites.is_distant, lacking))
            if not near or self._in_flight.stopping:
                break
            for name in near:
                self._exchanges.start(name)
            await deferLater(runtime.clock, wait_s)
            wait_s = min(2 * wait_s, POLL_MAX_S)
        return replace(result, copies=replica_set.copies(dot))

    async def _announce(self, peer: Name) -> None:
        """Tell a replica of a staged batch, which no push brings."""
        # First await a running exchange, which may have begun before the batch.
        if peer in self._exchanges.under_way and not await self._exchanges.start(peer):
            return
        if not self._in_flight.stopping:
            await self._exchanges.start(peer)
