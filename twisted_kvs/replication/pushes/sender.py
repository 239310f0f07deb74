"""
Eager push: sends fresh writes to the other replicas at once, in batches (R8).

One batch is under way per peer; writes that are made meanwhile go into the next one, so
that under load many share one request.  A lost push is not repeated or relayed: a pull
repairs the gap.  Writes are queued when they are durable.  Before that,
they may leave in a speculative push; see ``speculation.py``.

Pushes that no client waits for are *paced*: they leave ``push_interval_s`` apart, so
that the writes of a single client share messages and commits, too.

Rules: R8, eager push; R21, batches; R22, repeated requests; R39, sites;
R40, round trips.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from attrs import define
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import Actor, Dot, Name, VersionVector, covers, join
from twisted_kvs.core.errors import PeerError
from twisted_kvs.core.messages.peer import PeerAnswer, Push, PushAnswer, SpeculativePush
from twisted_kvs.core.replica.records.cuts import cuts_id
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.settings import LARGE_BYTES, Settings
from twisted_kvs.core.versions import Version
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.replication.speculation import Speculation, may_send
from twisted_kvs.storage.committer import Committer

from .large_values import LargeValues

LOOK_S = 0.005
"""How often a node looks for the answers of peers after a failed commit."""
DECLINED_S = 0.25
"""How long a replica gets no speculative push after it has declined one.  It would most
likely decline those, too."""


@dataclass(slots=True)
class _Queue:
    """Writes that wait to be pushed to one peer; without gaps within an actor."""

    versions: deque[tuple[Version, int]] = field(default_factory=deque)
    """Each with its size in bytes."""
    size_bytes: int = 0
    flying: bool = False
    """Whether a push to the peer is under way."""
    urgent: bool = False
    """Whether the waiting versions leave without pacing."""
    sent_at: float = -math.inf
    pause: IDelayedCall | None = None
    """The timer of the next paced push."""
    stored: VersionVector = field(default_factory=dict)
    """What the peer has acknowledged with its last answer."""
    declined_at: float = -math.inf
    declines: bool = False


@dataclass(slots=True, eq=False)
class _Waiter:
    """A write that waits until one peer acknowledges it."""

    dot: Dot
    outstanding: set[Name]
    """The peers that may still acknowledge the pushed write."""
    until: float
    fired: Deferred[bool] = field(default_factory=Deferred)


@define(eq=False, repr=False, slots=False)
class Pushes:
    """Pushes new writes to the other replicas, and waits for their acknowledgement."""

    _log = Logger()

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _replica: Replica
    _committer: Committer
    _messenger: Messenger
    _large_values: LargeValues

    def __attrs_post_init__(self) -> None:
        self._queues: defaultdict[Name, _Queue] = defaultdict(_Queue)
        self._waiters: dict[Actor, list[_Waiter]] = {}
        """The writes that wait for a replica's acknowledgement, by actor; each list is
        ordered by deadline."""
        self._expiring: IDelayedCall | None = None
        """One timeout for all writes that wait for an acknowledgement.  A timer for
        each would wake the process even after it was cancelled."""
        self.forwarders: list[Name] = []
        """The sender of each forwarded write in progress.  It waits for the push, so
        that is not paced."""
        self._fastest: Name | None = None
        """The replica that was first to acknowledge the last write.  Pushes to it are
        not paced, so that clients are answered soon."""
        self._last: Dot | None = None
        self._paces = True
        self._speculation: Speculation | None = None
        """The speculative pushes of the commit in progress."""

    def speculate(self, commit: Commit) -> None:
        """Send the writes of a commit that is about to begin, if that is safe."""
        settings, versions = self._runtime.settings, commit.minted
        if (
            settings.redis_commit_ms
            or self._committer.refuses_data
            or len(versions) > settings.push_batch_versions_max
            or not may_send(self._replica, commit)
            or sum(map(_size, self._messenger.as_pushed(versions)))
            > min(settings.push_batch_bytes_max, LARGE_BYTES)
        ):
            return
        since = self._runtime.now() - DECLINED_S
        willing = [p for p in self._peers() if self._queues[p].declined_at < since]
        willing = [peer for peer in willing if not self._queues[peer].declines]
        self._speculation = Speculation(commit, set())
        self._offer(self._speculation, self._awaited(willing, versions))

    def _offer(self, speculation: Speculation, peers: list[Name]) -> None:
        for peer in peers:
            if peer not in speculation.sent and self._may_confirm(peer):
                speculation.due.add(peer)
                queue = self._queues[peer]
                queue.urgent = bool(queue.versions)
                self._kick(peer, queue)

    async def end_speculation(
        self, is_urgent: Callable[[], bool]
    ) -> Speculation | None:
        """
        After a failed commit, find out whether its writes have reached other replicas.

        If they may have, all near replicas are offered them, for a second copy.

        :param is_urgent: whether a write waits for the rollback that must be answered
            within a second, perhaps by another replica.
        """
        made, runtime = self._speculation, self._runtime
        if made is not None and made.sent != made.lacking:
            self._offer(made, self._peers())
            began = runtime.now()
            until = began + runtime.settings.gossip_progress_s
            while made.is_under_way and runtime.now() < until:
                if made.is_stored:
                    until = min(until, runtime.now() + runtime.settings.push_ack_s)
                if is_urgent():
                    until = min(until, began + runtime.settings.write_try_s[0])
                await deferLater(runtime.clock, LOOK_S)
        self._speculation = None
        return made

    def _peers(self) -> list[Name]:
        return [name for name in self._members.replicas() if name != self._members.me]

    def push(self, versions: tuple[Version, ...]) -> None:
        """Send fresh, durable writes of this node to every other replica."""
        self._speculation = None
        if self._members.alone:
            return
        settings = self._runtime.settings
        sizes = map(_size, self._messenger.as_pushed(versions))
        sized = list(zip(versions, sizes, strict=True))
        size_bytes = sum([size for _, size in sized])
        peers = self._peers()
        awaited, self._last = self._awaited(peers, versions), versions[-1].dot
        for peer in peers:
            queue = self._queues[peer]
            queue.versions += sized
            queue.size_bytes += size_bytes
            if (
                len(queue.versions) > settings.push_queue_versions_max
                or queue.size_bytes > settings.push_queue_bytes_max
            ):
                _drop(queue)
            else:
                queue.urgent |= peer in awaited or _fills_push(queue, settings)
                self._kick(peer, queue)

    def _awaited(self, peers: list[Name], versions: tuple[Version, ...]) -> list[Name]:
        """Choose the replicas that get new writes at once, because clients wait."""
        if not self._paces:
            return peers
        if self._runtime.settings.write_copies == 1:
            return []
        if any(one.digest for one in self._replica.executed.of(versions)):
            # The client may repeat its ``Idempotency-Key`` at any replica (R22).
            return peers
        awaited = [peer for peer in peers if peer in self.forwarders]
        if any(map(self._may_confirm, awaited)):
            return awaited
        if self._fastest in peers and self._may_confirm(self._fastest):
            return [*awaited, self._fastest]
        return peers

    def _may_confirm(self, peer: Name) -> bool:
        """Whether a write may wait for a peer: it is neither distant nor skipped."""
        return not (self._members.skipped(peer) or self._members.sites.is_distant(peer))

    def flush(self) -> None:
        """Send the writes that wait for a paced push now."""
        for peer, queue in list(self._queues.items()):
            queue.urgent = bool(queue.versions)
            self._kick(peer, queue)

    async def finish(self) -> None:
        """
        Before a stop: end pacing.  If clients do not wait for a copy (``write_copies``
        is 1), also wait briefly for one of the last write.
        """
        self._paces = False
        self.flush()
        if self._last and self._runtime.settings.write_copies == 1:
            await self.acknowledged(self._last)

    def acknowledged(self, dot: Dot) -> Deferred[bool]:
        """
        Wait until another replica acknowledges a write that was just pushed.

        :returns: fires with True at the first acknowledgement; with False when all
            pushes of the write have failed, or after ``push_ack_s``.  May be cancelled.
            Replicas that are far or at another site are not waited for (R39, R40).
        """
        for peer, queue in self._queues.items():
            if covers(queue.stored, dot):
                self._fastest = peer
                return succeed(True)
        outstanding = {
            peer
            for peer, queue in self._queues.items()
            if (queue.flying or queue.versions) and self._may_confirm(peer)
        }
        if not outstanding:
            return succeed(False)
        limit_s = self._runtime.settings.push_ack_s
        waiter = _Waiter(dot, outstanding, self._runtime.now() + limit_s)
        waiting = self._waiters.setdefault(dot[0], [])
        waiting.append(waiter)
        if self._expiring is None:
            self._expiring = self._runtime.clock.callLater(limit_s, self._expire)

        def done(result: bool | Failure) -> bool | Failure:
            waiting.remove(waiter)
            return result

        return waiter.fired.addBoth(done)

    def _expire(self) -> None:
        self._expiring, now = None, self._runtime.now()
        for waiting in list(self._waiters.values()):
            for waiter in [one for one in waiting if one.until <= now]:
                self._fire(waiter, False)
        left = [waiting[0].until for waiting in self._waiters.values() if waiting]
        if left and self._expiring is None:
            wait_s = min(left) - now
            self._expiring = self._runtime.clock.callLater(wait_s, self._expire)

    def stop(self) -> None:
        if self._expiring is not None:
            self._expiring.cancel()
            self._expiring = None
        self._paces = False
        for queue in self._queues.values():
            _end_pause(queue)

    def _fire(self, waiter: _Waiter, given: bool) -> None:
        if not waiter.fired.called:
            waiter.fired.callback(given)

    def _kick(self, peer: Name, queue: _Queue) -> None:
        if queue.flying:
            return
        while queue.versions and covers(queue.stored, queue.versions[0][0].dot):
            queue.size_bytes -= queue.versions.popleft()[1]
        if not queue.versions:
            queue.urgent = False
            if (made := self._speculation) and peer in made.due:
                made.begins(peer)
                queue.flying, queue.sent_at = True, self._runtime.now()
                self._send(peer, queue, list(made.commit.minted), of=made.commit)
            return
        if pause_s := self._pause_s(queue):
            if queue.pause is None:
                clock = self._runtime.clock
                queue.pause = clock.callLater(pause_s, self._resume, peer, queue)
            return
        _end_pause(queue)
        queued_bytes, turn = queue.size_bytes, self._runtime.turn
        batch = _next_batch(queue, self._runtime.settings)
        queue.flying = True
        queue.urgent, queue.sent_at = bool(queue.versions), self._runtime.now()
        is_large = queued_bytes - queue.size_bytes > LARGE_BYTES
        if is_large and not turn.has_time():
            # Else the messages for all peers would be encoded in one turn.
            turn.enqueue(partial(self._send, peer, queue, batch, is_large=True))
        else:
            self._send(peer, queue, batch, is_large=is_large)

    def _pause_s(self, queue: _Queue) -> float:
        """Return how long the next push to a peer waits for more writes."""
        if queue.urgent or not self._paces:
            return 0.0
        due_at = queue.sent_at + self._runtime.settings.push_interval_s
        return max(due_at - self._runtime.now(), 0.0)

    def _resume(self, peer: Name, queue: _Queue) -> None:
        queue.pause, queue.sent_at = None, -math.inf
        self._kick(peer, queue)

    def _send(
        self,
        peer: Name,
        queue: _Queue,
        batch: list[Version],
        *,
        is_large: bool = False,
        of: Commit | None = None,
    ) -> None:
        """:param of: the commit in progress, if the push is speculative."""
        replica, settings = self._replica, self._runtime.settings
        # On a thin link a batch takes seconds, and a pull would send it again.
        is_far = self._members.sites.is_far(peer)
        total_s = settings.gossip_total_s if is_far else settings.gossip_progress_s
        try:
            push = (SpeculativePush if of else Push)(
                lamport=of.state.lamport if of else replica.durable.lamport,
                versions=batch,
                executed=replica.executed.of(batch),
                cuts=cuts_id(replica.durable.cuts),
            )
            if is_large:
                push = self._large_values.shortened(peer, push)
            sent = self._messenger.send(
                peer, push, connect_s=settings.connect_s, total_s=total_s
            )
        except Exception:
            sent = fail()
        sent.addCallback(self._answered, peer, queue, batch[-1].dot)
        sent.addErrback(self._unanswered, peer, queue)

    def _answered(
        self, answer: PeerAnswer, peer: Name, queue: _Queue, last: Dot
    ) -> None:
        if not isinstance(answer, PushAnswer):
            self._log.debug("{peer} refused a push", peer=peer)
            self._failed(peer, queue, answer)
            return
        self._messenger.learn_vv(peer, join(self._replica_set.of(peer).vv, answer.vv))
        queue.stored, queue.declines = answer.vv, answer.declines
        if not covers(answer.vv, last):
            queue.declined_at = self._runtime.now()
        if self._speculation:
            self._speculation.ends(peer, answer)
        self._confirm(peer, answer.vv)
        queue.flying = False
        self._kick(peer, queue)

    def _unanswered(self, failure: Failure, peer: Name, queue: _Queue) -> None:
        if isinstance(error := failure.value, PeerError):
            self._log.debug("push to {peer} failed: {error}", peer=peer, error=error)
            self._members.skip(peer)
        else:
            self._log.failure(
                "internal error while pushing writes to {peer}; it pulls them instead",
                failure=failure,
                peer=peer,
            )
        self._failed(peer, queue, error)

    def _confirm(self, peer: Name, vv: VersionVector) -> None:
        for actor, counter in vv.items():
            for waiter in list(self._waiters.get(actor, ())):
                if waiter.dot[1] <= counter:
                    self._fastest = peer
                    self._fire(waiter, True)

    def _failed(self, peer: Name, queue: _Queue, why: object) -> None:
        if self._speculation:
            self._speculation.ends(peer, why)
        queue.flying = False
        _drop(queue)
        if peer == self._fastest:
            self._fastest = None
            self.flush()
        for waiting in self._waiters.values():
            for waiter in list(waiting):
                waiter.outstanding.discard(peer)
                if not waiter.outstanding:
                    self._fire(waiter, False)


def _next_batch(queue: _Queue, settings: Settings) -> list[Version]:
    """
    Remove the versions for the next push from a peer's queue, and return them.

    The versions of one atomic batch are never split: their pasts name the last of them
    (R21).
    """
    size = whole = whole_bytes = 0
    for count, (version, version_bytes) in enumerate(queue.versions):
        size += version_bytes
        full = (
            count >= settings.push_batch_versions_max
            or size > settings.push_batch_bytes_max
        )
        if whole and full:
            break
        if version.past.get(version.actor, 0) <= version.counter:
            whole, whole_bytes = count + 1, size
    queue.size_bytes -= whole_bytes
    return [queue.versions.popleft()[0] for _ in range(whole)]


def _fills_push(queue: _Queue, settings: Settings) -> bool:
    return (
        len(queue.versions) >= settings.push_batch_versions_max
        or queue.size_bytes >= settings.push_batch_bytes_max
    )


def _end_pause(queue: _Queue) -> None:
    if queue.pause is not None:
        queue.pause.cancel()
        queue.pause = None


def _drop(queue: _Queue) -> None:
    queue.versions.clear()
    queue.size_bytes = 0


def _size(version: Version) -> int:
    return len(version.value or b"") + len(version.key) + 64 * (1 + len(version.past))
