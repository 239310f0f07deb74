"""
The clients' side of early answers.

The writes that an early answer shows may be lost, so they enter no causal payload.  The
clients' node keeps them as *unsettled writes*, and names them in each request.  A
replica that lacks them refuses the request, and the node closes its Redis connections.
To settle the writes is to wait until they are as safe as any acknowledged write;
``settling.py`` does that.

Rule: R55, early answers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from twisted.logger import Logger

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import EMPTY, VersionVector, join, leq
from twisted_kvs.core.errors import WritesLost
from twisted_kvs.core.formats.wire import WireVector
from twisted_kvs.core.messages.results import Rejected, Replied, Result, WriteOutcome
from twisted_kvs.metrics import Metric, counter


@dataclass(eq=False, repr=False)
class UnsettledWrites:
    """What this node's Redis clients have seen in early answers."""

    _log = Logger()

    runtime: Runtime

    def __post_init__(self) -> None:
        self.vector: VersionVector = EMPTY
        self.losses = 0
        """How often this node has closed its connections because writes were lost."""
        self._on_settled: list[Callable[[VersionVector], None]] = []
        self._on_lost: list[Callable[[], None]] = []
        self.is_wanted = bool(self.runtime.settings.redis_commit_ms)
        """Whether this node asks for early answers.  If not, it can still learn of
        unsettled writes, from the messages of other nodes."""

    def call_when_settled(self, listener: Callable[[VersionVector], None]) -> None:
        """Call ``listener`` with the writes each time that some are settled."""
        self._on_settled.append(listener)

    def call_when_lost(self, listener: Callable[[], None]) -> None:
        """Call ``listener`` each time that the unsettled writes are lost."""
        self._on_lost.append(listener)

    def for_request(self) -> WireVector | None:
        """
        Return the unsettled writes to name in a request to the primary of this site;
        None if this node wants no early answers.
        """
        return self.vector if self.is_wanted else None

    def add(self, vector: VersionVector | None) -> None:
        """Note the writes that a message names as unsettled, if it names any."""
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
            if result.early:
                self.add(result.early)
        elif isinstance(result, Rejected) and result.code == WritesLost.code:
            self.vector, self.losses = EMPTY, losses + 1
            self._log.warn(
                "closing all Redis connections: after a failover, writes that were "
                "answered before their commit are missing; they return with the old "
                "primary, unless it has lost power"
            )
            for close in self._on_lost:
                close()

    def mark_settled(self, seen: VersionVector) -> None:
        """Note that writes are settled, and tell the listeners."""
        if leq(self.vector, seen):
            self.vector = EMPTY
        for learn in self._on_settled:
            learn(seen)

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_early_losses",
            "Times that this node has closed its Redis connections, because a failover "
            "has left out writes that were answered before their commit.",
            self.losses,
        )
