"""
The clients' side of early answers (R55).

The writes that an early answer shows may be lost, so they enter no causal payload.  The
clients' node keeps them as *unsettled writes*, and names them in each request.  A
replica that lacks them refuses the request, and the node closes its Redis connections.
To settle the writes is to wait until they are as safe as any acknowledged write.

Rule: R55, early answers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from twisted.internet.defer import Deferred, ensureDeferred, succeed
from twisted.logger import Logger

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import EMPTY, VersionVector, join, leq
from twisted_kvs.core.errors import KVSError, WritesLost
from twisted_kvs.core.formats.wire import WireVector
from twisted_kvs.core.messages.options import Placement, RequestOptions
from twisted_kvs.core.messages.results import Rejected, Replied, Result, WriteOutcome
from twisted_kvs.core.payload import Payload
from twisted_kvs.metrics import Metric, counter


@dataclass(eq=False, repr=False)
class UnsettledWrites:
    """What this node's Redis clients have seen in early answers."""

    _log = Logger()

    runtime: Runtime
    ask: Callable[[RequestOptions], Deferred[Result]]
    """Routes a read of no keys."""

    def __post_init__(self) -> None:
        self.vector: VersionVector = EMPTY
        self.losses = 0
        """How often this node has closed its connections because writes were lost."""
        self.on_settled: list[Callable[[VersionVector], None]] = []
        self.on_lost: list[Callable[[], None]] = []
        self._is_wanted = bool(self.runtime.settings.redis_commit_ms)
        self._at_last_beat, self._idle_check = self.vector, succeed(True)

    def for_request(self) -> WireVector | None:
        """
        Return the unsettled writes to name in a request to the primary of this site;
        None if this node wants no early answers.
        """
        return self.vector if self._is_wanted else None

    def add(self, vector: VersionVector | None) -> None:
        if vector and vector is not self.vector:
            self.vector = join(vector, self.vector)

    def learn(self, result: Result, losses: int) -> None:
        """
        Note an early answer, or close the connections if writes are lost.

        :param losses: ``losses`` when the request was made.  If it has grown, the
            clients of the request are gone.
        """
        if losses != self.losses:
            return
        if isinstance(result, (WriteOutcome, Replied)):
            self.add(result.early)
        elif isinstance(result, Rejected) and result.code == WritesLost.code:
            self.vector, self.losses = EMPTY, losses + 1
            self._log.warn(
                "closing all Redis connections: after a failover, writes that were "
                "answered before their commit are missing; they return with the old "
                "primary, unless it has lost power"
            )
            for close in self.on_lost:
                close()

    async def settle(self, seen: VersionVector) -> None:
        """
        Wait until the primary has committed writes that clients saw in early answers.

        :param seen: the unsettled writes, as they are now or were earlier.
        :raises KVSError: ``WritesLost``, or why they cannot be committed.
        """
        if not seen:
            return
        losses, site = self.losses, self.runtime.settings.site
        options = RequestOptions(
            early=seen, placement=Placement(ordered=True, site=site)
        )
        result = await self.ask(options)
        self.learn(result, losses)
        if isinstance(result, Rejected):
            raise result.error
        if leq(self.vector, seen):
            self.vector = EMPTY
        for learn in self.on_settled:
            learn(seen)

    async def settle_into(self, payload: Payload, seen: VersionVector) -> Payload:
        """Settle writes, and return a payload that covers them."""
        await self.settle(seen)
        return Payload(join(payload.vector, seen), payload.lamport)

    def beat(self) -> None:
        """Settle the writes of idle clients, so that they learn of a loss, too."""
        before, self._at_last_beat = self._at_last_beat, self.vector
        if self.vector and self.vector == before and self._idle_check.called:
            self._idle_check = ensureDeferred(self._try_settle())

    async def _try_settle(self) -> bool:
        with suppress(KVSError):
            await self.settle(self.vector)
            return True
        return False

    def settle_within(self, limit_s: float) -> Deferred[bool]:
        """Settle the writes seen so far; return whether that has worked in time."""
        # Shield the request from the timeout, which would count against the primary.
        settled: Deferred[bool] = Deferred()
        ensureDeferred(self._try_settle()).chainDeferred(settled)
        return settled.addTimeout(limit_s, self.runtime.clock, lambda *_: False)

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_early_losses",
            "Times that this node has closed its Redis connections, because a failover "
            "has left out writes that were answered before their commit.",
            self.losses,
        )
