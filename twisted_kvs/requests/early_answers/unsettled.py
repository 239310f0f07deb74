"""
Disconnects Redis clients if a failover has lost a write that they have seen.

With ``KVS_REDIS_COMMIT_MS`` the primary gives early answers: it replies before it has
committed a write or sent it to a peer.  A client of node 3 sends::

    SET k new    the primary, node 0, answers OK, and is killed before its commit
    GET k        the next primary has only "old"

The client would silently read the value that it has just replaced.  The usual remedy is
the causal payload, which names the writes that a client has seen.  But a power cut can
destroy this write, and reads and compaction would wait for it in vain.

So node 3 keeps such writes apart, as its unsettled writes, and names them in each
request to the primary.  The next primary lacks the write, cannot pull it from node 0,
and rejects the ``GET`` with ``WritesLost``.  Node 3 then forgets the writes, and closes
all its Redis connections, as a crashed Redis server would.  A client that connects
again reads "old", until node 0 returns with the write.  The connections of a node whose
clients have not seen the write stay open.

``Settler`` passes the result of each request to ``learn``.  It also settles the writes:
it waits until they are as safe as any acknowledged write, and calls ``mark_settled``.
``EarlyShortcuts`` calls ``add`` when a read has shown uncommitted writes.

The example is ``test_failover`` in ``resp/test_early_answers.py``.  All cases:
``docs/internals/protocol/early-answers.md``.

Rule: R55, early answers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from twisted.logger import Logger

from twisted_kvs.core.causality import EMPTY, VersionVector, join, leq
from twisted_kvs.core.errors import WritesLost
from twisted_kvs.core.formats.wire import WireVector
from twisted_kvs.core.messages.results import Rejected, Replied, Result, WriteOutcome
from twisted_kvs.metrics import Metric, counter
from twisted_kvs.runtime.environment import Runtime


@dataclass(eq=False, repr=False)
class UnsettledWrites:
    """
    The writes that this node's Redis clients have seen in early answers.

    Say that the primary's process P has committed four writes, and answers a fifth one
    early.  The client's node has::

                         vector    causal payload of the Redis clients
        before           {}        {P: 4}
        after the OK     {P: 5}    {P: 4}
        when settled     {}        {P: 5}
    """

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
        """
        Note that the writes of ``seen`` are settled, and call the listeners.  If
        clients have seen further writes meanwhile, ``vector`` stays as it is.
        """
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
