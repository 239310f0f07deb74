"""
Forwards clients' requests to replicas, in turn and within the time budget (R13).

A request is forwarded at most once; the receiving replica answers it or refuses.  The
exceptions are a read that needs writes which that replica cannot get (R14), and a
request for a primary that its sender cannot reach (R23).

* Reads are hedged: a second replica is asked if the first one is slow.
* A write that gets no answer is sent to a second replica.  If that does not answer
  either, this node writes itself.  All of them get the same id, so that a replica which
  has heard of the write does not execute it again (R22).  A change of a merging
  value is sent again only for a Redis client, and only runs if it cannot count twice
  (R33).
* A replica that cannot be connected to does not count as a try.
"""

from __future__ import annotations

import msgspec
from twisted.internet.defer import ensureDeferred

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import Name, leq
from twisted_kvs.core.errors import (
    MAYBE_EXECUTED,
    Overloaded,
    PeerError,
    PeerTimedOut,
    PeerUnreachable,
    SlowDisk,
    Unanswered,
)
from twisted_kvs.core.gc.retired_actors import has_marker
from twisted_kvs.core.messages.forwards import Forward, Forwarded
from twisted_kvs.core.messages.peer import PeerAnswer, PeerRequest, Refused, Standing
from twisted_kvs.core.messages.results import Changed, Result
from twisted_kvs.core.protocol import REPEATS_PROTOCOL
from twisted_kvs.core.replica.executed import forwarding_id
from twisted_kvs.replication.messenger import Messenger
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.replication.standing import OwnStanding
from twisted_kvs.requests.request import KeyRequest

from .hedging import HedgedRead, raise_if_overloaded
from .keepalive import KeepAlive


def unanswered(request: KeyRequest) -> Unanswered:
    """Return the error for a write that a replica has got and not answered."""
    if request.options.steps:
        return Unanswered(MAYBE_EXECUTED)
    return Unanswered(
        "a replica did not answer, and may have written the value: read the key, or "
        "repeat the request with the same Idempotency-Key"
    )


class Forwarder:
    """Forwards requests to the replicas of a group."""

    def __init__(
        self,
        runtime: Runtime,
        members: Members,
        replica_set: ReplicaSet,
        *,
        standing: OwnStanding,
        messenger: Messenger,
        keepalive: KeepAlive,
    ) -> None:
        self._keepalive = keepalive
        self.runtime = runtime
        self._members = members
        self._replica_set = replica_set
        self._standing = standing
        self._messenger = messenger
        self._turn = runtime.rng.randrange(2**16)
        self._ids = 0
        """How many requests got an id from this node."""

    @property
    def version(self) -> int:
        """The protocol version that the cluster uses (R29)."""
        return self._messenger.version

    @property
    def answers_alone(self) -> bool:
        """Whether this node answers clients without asking any other node."""
        return self._standing.serves and not self.runtime.settings.spread

    async def ready(self) -> None:
        """
        Wait until it is known which nodes serve.

        :raises Removed: if this node was removed from the view.
        :raises NotServing: if it has not joined its cluster yet.
        """
        self._members.check_member()
        await self._standing.search_ended()

    def others(self, *, writing: bool, stays: bool = False) -> list[Name]:
        """
        List the replicas to ask; none if this node should answer itself.

        :param stays: whether the request is exempt from spreading, which would take it
            out of the order of the replica that decides (R30).
        """
        me, standing = self._members.me, self._standing.level
        able = (
            self._members.is_replica
            and standing is not Standing.LAGGING
            and not (writing and self._replica_set.committer.full)
        )
        spread = standing is Standing.SERVING and self.runtime.settings.spread
        if able and (stays or not spread):
            return []
        targets = self.targets(and_me=able)
        if able and targets[:1] == [me]:
            return []
        return [name for name in targets if name != me]

    def targets(self, *, and_me: bool = False) -> list[Name]:
        """
        List the replicas to ask: serving ones first, the next in turn at the front.

        Replicas that failed within the last ``peer_skip_s`` are left out.

        :param and_me: include this node, which serves.
        """
        members, me = self._members, self._members.me
        able = [
            name
            for name in members.replicas()
            if (name == me and and_me) or (name != me and not members.skipped(name))
        ]
        serving = [
            name
            for name in able
            if name == me or self._replica_set.of(name).standing is Standing.SERVING
        ]
        others = [n for n in able if n not in serving]
        if serving:
            turn = self._turn % len(serving)
            serving = serving[turn:] + serving[:turn]
        self._turn += 1
        return serving + others

    async def forward(self, request: KeyRequest, targets: list[Name]) -> Result | None:
        """
        Let a replica answer a read.

        :returns: its result; None if no replica has answered in time.
        :raises Overloaded: if all replicas refused an HTTP client because of overload.
        """
        read = HedgedRead[Result](
            self.runtime,
            lambda name, limit_s: self.try_one(name, request, limit_s),
            targets=targets,
            within_s=self.left(request),
        )
        try:
            return await read.answer()
        except Overloaded:
            if request.waits:
                return None
            raise

    async def write(
        self, request: KeyRequest, targets: list[Name]
    ) -> Result | KeyRequest:
        """
        Let a replica execute a write; return the request if none has done so in time.

        :raises Overloaded: if all replicas refused an HTTP client because of overload.
        :raises Unanswered: if one may have executed it, and it must not be repeated.
        """
        limits = iter(self.runtime.settings.write_try_s)
        limit, refusals, asked = next(limits, None), [], 0
        request = self.with_id(request)
        for name in targets:
            left, sent_at = self.left(request), self.runtime.now()
            if limit is None or left <= 0:
                break
            try:
                if request.once:
                    answer = await self.try_patiently(name, request)
                else:
                    answer = await self.try_one(name, request, min(limit, left))
            except PeerUnreachable:
                continue
            except PeerError:
                silence = unanswered(request)
            else:
                if not isinstance(answer, Refused):
                    return answer
                if answer.status != SlowDisk.status:
                    refusals.append(answer)
                    asked += 1
                    continue
                # The write may or may not be kept, as if there was no answer.
                silence = SlowDisk(answer.message)
            request = self.to_repeat(request, silence, name, sent_at)
            limit, asked = next(limits, None), asked + 1
        if not request.waits:
            raise_if_overloaded(refusals, asked)
        return request

    def to_repeat(
        self, request: KeyRequest, silence: Unanswered, name: Name, sent_at: float
    ) -> KeyRequest:
        """
        Return a request that a replica may have executed, for another try (R22, R33).

        :raises Unanswered: ``silence``, if the request must not be sent again.
        """
        if request.once:
            if not request.waits or self._messenger.version < REPEATS_PROTOCOL:
                raise silence
            first = sent_at if request.unanswered_at is None else request.unanswered_at
            request = self.with_time(request)
            request = msgspec.structs.replace(request, unanswered_at=first)
        if name in request.options.tried:
            return request
        return request.with_options(tried=(*request.options.tried, name))

    def with_time(self, request: KeyRequest) -> KeyRequest:
        """Give a Redis request that has waited beyond its deadline a new one."""
        now = self.runtime.now()
        if request.deadline > now and not request.conditional:
            return request
        least = min(now + self.runtime.settings.request_s, request.waits_until)
        return msgspec.structs.replace(request, deadline=max(least, request.deadline))

    def with_id(self, request: KeyRequest) -> KeyRequest:
        """Return a request to write with an id, its own or a new one (R22)."""
        if request.options.id:
            return request
        self._ids += 1
        return request.with_options(id=forwarding_id(self.runtime.boot_id, self._ids))

    def left(self, request: KeyRequest) -> float:
        """Return the seconds left for tries; time for this node's answer is kept."""
        reserve_s = self.runtime.settings.answer_reserve_s
        return request.deadline - reserve_s - self.runtime.now()

    async def send(
        self, name: Name, message: PeerRequest, limit_s: float
    ) -> PeerAnswer:
        """
        Send a message to one replica, once.

        :raises PeerError: if it does not answer; later requests avoid it for a while.
        """
        connect_s = min(self.runtime.settings.connect_s, limit_s)
        try:
            return await self._messenger.ask(
                name, message, connect_s=connect_s, total_s=limit_s
            )
        except PeerError:
            self._members.skip(name)
            raise

    async def try_patiently(self, name: Name, request: KeyRequest) -> Result | Refused:
        """
        Send a request to one replica, and wait for as long as its client does.

        :raises PeerError: as ``send``; also if the replica falls silent.
        """
        settings = self.runtime.settings
        silence_s = settings.dead_after_s if request.once else settings.write_try_s[0]
        if not request.waits:
            return await self.try_one(name, request, min(self.left(request), silence_s))
        if not request.once:
            silence_s = min(silence_s, max(self.left(request), silence_s / 2))
        limit_s = request.limit - self.runtime.now()
        trying = ensureDeferred(self.try_one(name, request, limit_s))
        try:
            return await self._keepalive.wait(
                trying, name, request.options.id, silence_s=silence_s
            )
        except PeerTimedOut:
            self._members.skip(name)
            raise

    async def try_one(
        self, name: Name, request: KeyRequest, limit_s: float
    ) -> Result | Refused:
        """
        Send a request to one replica, once.

        :raises PeerError: as ``send``.
        """
        replica, limit_s = self._replica_set.replica, max(limit_s, 0.001)
        if request.unanswered_at is not None:
            since_s = self.runtime.now() - request.unanswered_at
            request = request.with_options(repeats_after_s=since_s)
        # A replica writes without a payload whose marker it does not know (R20).
        vector = request.payload.vector
        covered = request.operation.reads or (
            leq(replica.durable.vv, vector) and not has_marker(vector)
        )
        message = Forward(
            operation=request.operation,
            writes=request.writes,
            options=request.options,
            vector=dict(vector),
            lamport=request.payload.lamport,
            upto={} if covered else dict(replica.has(request.keys)),
            budget_ms=int(limit_s * 1000),
        )
        asked_at = self.runtime.moment()
        answer = await self.send(name, message, limit_s)
        if isinstance(answer, Refused):
            return answer
        result = None
        if isinstance(answer, Forwarded) and len(answer.results) == 1:
            replica.hear_lamport(answer.lamport)
            [result] = answer.results
        if result is None:
            self._members.skip(name)
            raise PeerError(f"{name} sent a wrong answer to a forwarded request")
        if isinstance(result, Changed) and result.executed and result.executed.digest:
            replica.executed.add_forwarded(result.executed, result.payload.vector)
        if result.staleness_s is None:
            return result
        staleness_s = result.staleness_s + self.runtime.passed_s(asked_at)
        return msgspec.structs.replace(result, staleness_s=staleness_s)
