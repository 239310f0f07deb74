"""
Fetches a peer's writes at once, when waiting for the next round of gossip is too slow.

A client writes at node A, and reads at node B before the write has arrived there.
Gossip would bring it, but picks a random peer only twice a second.  So B pulls: it
sends its version vector to A, and A answers with a delta, the writes that B lacks.

A pull that is already under way does not help a new caller, because A may have answered
it before the write.  So all callers that come meanwhile share the next pull.

Reads call ``pull`` (``requests/freshness/``), and so does a replica that becomes the
primary.  ``PushReceiver`` calls ``pull_soon`` when it finds a gap in the pushed writes.
A large delta from another site needs this site's lock; see
``messaging/site_routes.py``.

Rules: R14, read; R41, links between sites.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, auto

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import (
    Name,
    join,
)
from twisted_kvs.core.errors import DiskFull, PeerError
from twisted_kvs.core.messages.peer import (
    Pull,
    PullAnswer,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.metrics import Metric, counter
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.messaging.polls import Polls
from twisted_kvs.replication.messaging.site_routes import (
    SiteFetchLock,
    crosses_sites,
    neighbours,
)
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.waiters import Waiters
from twisted_kvs.storage.committer import Committer

from .delta_receiver import DeltaReceiver


class _Answered(Enum):
    """How one request for a delta has ended."""

    DONE = auto()
    """The peer has sent all that it has, or asking it again is useless for now."""
    NOT_APPLIED = auto()
    """The peer has refused, or this node cannot apply its delta now."""
    WITHHELD = auto()
    """The peer has sent no delta, usually because it needs several parts."""


@dataclass(eq=False, repr=False)
class Pulls:
    """
    Pulls missing writes from peers on demand, as for a causal read.  At most one pull
    is under way per peer, and callers share it.
    """

    _log = Logger()

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    replica: Replica
    committer: Committer
    standing: OwnStanding
    messenger: Messenger
    polls: Polls
    delta_receiver: DeltaReceiver
    site_lock: SiteFetchLock

    def __post_init__(self) -> None:
        self._running: dict[Name, Waiters[bool]] = {}
        self._queued: dict[Name, Waiters[bool]] = {}
        self._unanswered_at: dict[Name, float] = {}
        self.pulls = 0

    @property
    def receiving(self) -> bool:
        return self.delta_receiver.receiving_from is not None

    def pull(
        self, peer: Name, *, connect_s: float, large: bool = False
    ) -> Deferred[bool]:
        """
        Pull missing writes from a peer, with a request that is sent after this call.

        Calls made while a pull is under way share the next pull.

        :param large: whether a peer at another site has just withheld a large delta.
        :returns: fires with True if asking the peer again is useless for now: it sent
            all that it has, or cannot be reached.  Fires with False if the peer or this
            node was busy with a delta in parts.  Never fails.
        """
        if peer in self._running:
            return self._queued.setdefault(peer, Waiters()).wait()
        self._running[peer] = Waiters()
        ended = self._running[peer].wait()
        self._start(peer, connect_s, large=large)
        return ended

    def was_unanswered(self, peer: Name, *, since: float) -> bool:
        """
        Return whether a pull has ended without an answer since a given time.  A refused
        connection is an answer: it costs no wait.
        """
        return self._unanswered_at.get(peer, -math.inf) >= since

    def pull_soon(self, peer: Name) -> None:
        """Pull from a peer soon, unless this node is receiving a large delta."""
        if self.standing.pulling and not self.receiving:
            self.pull(peer, connect_s=self.runtime.settings.gossip_connect_s)

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_pulls",
            "Deltas that this node has requested outside regular gossip, to fetch "
            "missing versions at once.",
            self.pulls,
        )

    def _start(self, peer: Name, connect_s: float, *, large: bool = False) -> None:
        self.pulls += 1
        ensureDeferred(self._pull(peer, connect_s, large=large)).addErrback(
            self._crashed
        ).addCallback(self._finished, peer, connect_s)

    def _crashed(self, failure: Failure) -> bool:
        self._log.failure(
            "internal error while fetching data from a peer; gossip will fetch it",
            failure=failure,
        )
        return False

    def _finished(self, is_done: bool, peer: Name, connect_s: float) -> None:
        waiters = self._running.pop(peer)
        if peer in self._queued:
            self._running[peer] = self._queued.pop(peer)
            self._start(peer, connect_s)
        waiters.wake(is_done)

    async def _pull(self, peer: Name, connect_s: float, *, large: bool) -> bool:
        total_s = self.runtime.settings.gossip_progress_s
        if not crosses_sites(self.members, peer):
            answered = await self._ask(
                peer, connect_s, total_s, one_part=self.receiving
            )
            return answered is _Answered.DONE
        if not large:
            answered = await self._ask(peer, connect_s, total_s, one_part=True)
            if answered is not _Answered.WITHHELD:
                return answered is _Answered.DONE
        return await self._pull_with_lock(peer)

    async def _pull_with_lock(self, peer: Name) -> bool:
        """
        Take this site's fetch lock.  Then pull missing writes from the nodes of this
        site, and the remaining writes from the peer at the other site.
        """
        settings = self.runtime.settings
        connect_s = settings.gossip_connect_s
        if not await self.site_lock.take():
            return False
        try:
            for name in neighbours(self.members):
                await self.pull(name, connect_s=connect_s)
            if self.receiving:
                return False
            # Use the long timeout: over a slow network even the first part may take
            # seconds.
            total_s = settings.gossip_total_s
            answered = await self._ask(peer, connect_s, total_s, one_part=False)
            return answered is _Answered.DONE
        finally:
            self.site_lock.release()

    async def _ask(
        self, peer: Name, connect_s: float, total_s: float, *, one_part: bool
    ) -> _Answered:
        """Ask a peer once for a delta, and apply it."""
        replica, messenger = self.replica, self.messenger
        if not replica.holds_all:
            return _Answered.DONE
        asked_at = self.runtime.moment()
        try:
            answer = await self.polls.ask(
                peer,
                Pull(
                    header=messenger.header(),
                    base=replica.durable.vv,
                    one_part=one_part or self.committer.pauses_deltas,
                ),
                connect_s=connect_s,
                total_s=total_s,
            )
            if isinstance(answer, PullAnswer):
                if answer.delta is None:
                    return _Answered.WITHHELD
                if not self.delta_receiver.may_take(peer, answer.delta):
                    return _Answered.NOT_APPLIED
                # Record what the peer has even if the delta cannot be applied, for
                # example with a full disk.
                peer_vv = self.replica_set.of(peer).vv
                messenger.learn_vv(peer, join(peer_vv, answer.delta.claim))
                acked = answer.acknowledged()
                self.replica_set.learn_writes(peer, asked_at, answer.delta.claim, acked)
                if answer.lease and acked is not None:
                    state = self.replica_set.of(peer)
                    state.learn_lease(asked_at, acked, replica.durable.vv)
                if await self.delta_receiver.take(
                    peer, answer.delta, asked_at.steady_s
                ):
                    return _Answered.DONE
        except PeerError as error:
            self._log.debug("pull from {peer} failed: {error}", peer=peer, error=error)
            self.members.skip(peer)
            if not self.members.peer(peer).refused:
                self._unanswered_at[peer] = self.runtime.now()
            return _Answered.DONE
        except DiskFull:
            self._log.debug("no disk space for the data that {peer} sent", peer=peer)
        return _Answered.NOT_APPLIED
