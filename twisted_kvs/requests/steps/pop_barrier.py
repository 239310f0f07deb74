"""
Keeps a worker from getting a job whose data its node would lack after a cut.

Many job libraries store a job's data under a key, and put only its id into the queue.
The primary is node 0, and the worker's node is node 2::

    producer    SET job:7 data    the push to node 2 waits behind an earlier one
    producer    RPUSH q 7         the primary pops "7" for the worker
    worker      BLPOP q 0         "7": the reply has overtaken the push
    node 2 is cut off
    worker      GET job:7         nil, from the store of node 2

The worker drops the job as expired, and its node confirms the pop.  So the job is lost.

The ``GET`` cannot wait for the data, because it must be answered in a partition.  But
the pop can be undone.  So node 2 holds its reply until it has the pop's receipt, and
all writes that the receipt comes after.  If that fails, and its reads reach no replica
with the receipt, it treats the reply as lost.  The worker then waits on, and the
primary puts "7" back.

To demand the whole causal payload would stop all pops: after a failover, the payload
may name writes that no node on this side has.  But a primary always has its receipts.

``StepRunner`` calls ``is_passed`` for the pops of a Redis client, and ``wait`` if that
returns False.  An HTTP client needs neither: its read is marked as stale.

The case is ``test_a_blocked_worker`` in ``protocol/test_pops.py``.  All cases:
``docs/internals/protocol/queues.md``.

Rule: R43, pops.
"""

from __future__ import annotations

from attrs import define
from twisted.internet.task import deferLater

from twisted_kvs.cluster.members import Members
from twisted_kvs.commands.replies import Popped
from twisted_kvs.core.causality import leq
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.options import Placement, RequestOptions
from twisted_kvs.core.messages.requests import Operation
from twisted_kvs.core.messages.results import Read
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import has_any_value
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.early_answers.settling import Settler
from twisted_kvs.requests.reads import ReadRequests
from twisted_kvs.runtime.environment import Runtime

from .barriers import Barriers

_POLL_S = 0.001
"""How often a pop checks whether its push has arrived.  That push is usually on its
way, and a pull would cost both nodes more."""
_RETRY_S = 0.1
_AS_REDIS_READ = RequestOptions(placement=Placement(ordered=True))
"""Routes a read to the cluster's primary, and around it if it is silent."""


@define(eq=False, repr=False, slots=False)
class PopBarrier:
    """Says whether a client of this node can read the writes that its pop has seen."""

    _runtime: Runtime
    _members: Members
    _primary_order: PrimaryOrder
    _replica: Replica
    _standing: OwnStanding
    _settler: Settler
    _barriers: Barriers
    _reads: ReadRequests

    def is_passed(self, pop: Popped, past: Payload) -> bool:
        """Whether a pop may be handed out at once; ``past`` covers it."""
        if self._is_stored(pop, past):
            return True
        # An early answer must not wait for the commit, which stores its receipt.
        if self._settler.seen().vector:
            return True
        return not (self._expects_push() or self._barriers.has_failed_lately())

    async def wait(self, pop: Popped, past: Payload) -> bool:
        """Wait for the writes that a pop has seen; False if they are out of reach."""
        runtime, primary = self._runtime, self._primary_order.first
        until = runtime.now() + runtime.settings.dead_after_s
        while not await self._is_readable(pop, past):
            # Try again until the failover: the primary may only have paused.
            if primary not in self._members.alive() or runtime.now() >= until:
                return False
            await deferLater(runtime.clock, _RETRY_S)
        # A primary that has not heard from this node may have undone the pop meanwhile.
        receipt = self._replica.antichains.applied(pop.receipts[-1])
        return not receipt or has_any_value(receipt)

    async def _is_readable(self, pop: Popped, past: Payload) -> bool:
        if self._expects_push() and await self._fetch(pop, past):
            return True
        # Hand the pop out if reads still reach a replica with its receipt.  Otherwise
        # the workers of a node that only lags behind would get no job.
        receipt = pop.receipts[-1]
        try:
            read = await self._reads.route_read(
                Operation.GET, receipt, EMPTY_PAYLOAD, _AS_REDIS_READ, waits=True
            )
        except KVSError:
            # The client's reads would fail, too, and so show no missing key.
            return True
        return isinstance(read, Read) and bool(read.etag)

    def _expects_push(self) -> bool:
        """Whether this node stores the primary's writes, and clients wait for that."""
        standing, waits = self._standing, self._runtime.settings.write_copies > 1
        return waits and standing.serves and not standing.misses_writes

    def _is_stored(self, pop: Popped, past: Payload) -> bool:
        vv = self._replica.applied_vv
        if leq(past.vector, vv):
            return True
        receipt = self._replica.antichains.applied(pop.receipts[-1])
        return any(leq(version.past, vv) for version in receipt)

    async def _fetch(self, pop: Popped, past: Payload) -> bool:
        """Wait for the push, and pull if it is late; return whether that has worked."""
        runtime = self._runtime
        pull_at = runtime.now() + runtime.settings.push_ack_s
        while runtime.now() < pull_at:
            await deferLater(runtime.clock, _POLL_S)
            if self._is_stored(pop, past):
                return True
        await self._reads.wait_for(past)
        return self._is_stored(pop, past)
