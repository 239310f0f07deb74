"""
The only place that sends requests to peers.

Every message between nodes carries a header with the state of its sender.  This module
writes these headers, and passes on what it learns from those that come in: which peers
are alive, what they have, and whether they serve.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.protocol import CommonProtocol
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import Name, VersionVector, leq
from twisted_kvs.core.errors import PeerError, PeerRefused
from twisted_kvs.core.gc.retired_actors import NOTHING
from twisted_kvs.core.messages.peer import (
    Exchange,
    Header,
    Hello,
    Join,
    NextPart,
    PeerAnswer,
    PeerRequest,
    Pull,
    Push,
    PushAnswer,
    RedisAddress,
    Tell,
    Vectors,
)
from twisted_kvs.core.messages.retired_markers import grow, shrink
from twisted_kvs.core.release import RELEASE
from twisted_kvs.peers.api import PeerTransport

from .primary import PrimaryOrder
from .replica_set import ReplicaSet
from .standing import OwnStanding

_Message = TypeVar("_Message", bound=PeerRequest | PeerAnswer)
_WITHOUT_MARKERS = Push, PushAnswer
"""Their vectors are complete: the pasts of new versions, and a few actors (R20)."""
AGREED_ONLY = Hello, Exchange, Pull, NextPart, Push, Tell, Join
"""Requests that never have an assumed protocol version: they must reach older members,
or this node would not learn of them (R29)."""


class Messenger:
    """Sends requests to peers, with this node's state in each."""

    _log = Logger()

    def __init__(
        self,
        runtime: Runtime,
        members: Members,
        replica_set: ReplicaSet,
        *,
        standing: OwnStanding,
        primary_order: PrimaryOrder,
        protocol: CommonProtocol,
        transport: PeerTransport,
    ) -> None:
        self._runtime = runtime
        self._members = members
        self._replica_set = replica_set
        self._standing = standing
        self._primary_order = primary_order
        self._protocol = protocol
        self._transport = transport
        self._redis: Callable[[], RedisAddress | None] = lambda: None

    def announce(self, redis: Callable[[], RedisAddress | None]) -> None:
        """Tell peers where this node takes Redis clients; asked for each header."""
        self._redis = redis

    @property
    def version(self) -> int:
        """The protocol version whose features this node offers (R29)."""
        return self._protocol.version

    async def ask(
        self, peer: Name, request: PeerRequest, *, connect_s: float, total_s: float
    ) -> PeerAnswer:
        """
        Send a request to a peer, and learn from the header of its answer.

        :raises PeerError: as ``PeerTransport.ask`` does.
        """
        protocol, for_all = self._protocol, isinstance(request, AGREED_ONLY)
        asked_at = self._runtime.now()
        try:
            reply = await self._transport.ask(
                peer,
                self.written_for(peer, request),
                connect_s=connect_s,
                total_s=total_s,
                version=protocol.agreed if for_all else protocol.version,
            )
        except PeerError as error:
            refused = isinstance(error, PeerRefused)
            self._members.failed(peer, asked_at=asked_at, refused=refused)
            raise
        self.heard(peer, reply.boot_id)
        self._members.answered(peer)
        header = getattr(reply.answer, "header", None)
        if header is not None:
            self.learn_header(peer, reply.boot_id, header)
        return self.read(reply.answer)

    def read(self, message: _Message) -> _Message:
        """
        Expand the markers of retired actors in a received message.

        :raises BadPeerMessage: if this node does not know one of them.
        """
        if isinstance(message, _WITHOUT_MARKERS):
            return message
        return grow(message, self._replica_set.replica.durable.retired)

    def written_for(self, peer: Name, message: _Message) -> _Message:
        """Shorten a message: replace retired actors by a marker that the peer knows."""
        if isinstance(message, _WITHOUT_MARKERS):
            return message
        retired = self._replica_set.replica.durable.retired
        known = self._replica_set.of(peer).retired == retired.head
        return shrink(message, retired, retired.head if known else NOTHING)

    def close(self) -> None:
        self._transport.close()

    def header(self) -> Header:
        """Return the header of this node's messages: its state now."""
        replica, result = self._replica_set.replica, self._replica_set.committer.result
        durable = replica.durable
        checkable = replica.holds_all and not result.unfolded
        return Header(
            actor=replica.actor,
            lamport=durable.lamport,
            standing=self._standing.level,
            holds_all=replica.holds_all,
            digest=self._replica_set.digest(),
            live_hash=result.live_hash if checkable else None,
            ages_ms=self._members.liveness.ages_ms(self._runtime.now()),
            retired=durable.retired.head,
            whole=leq(durable.dropped, durable.vv),
            log=durable.retired.log,
            wall_us=self._runtime.wall_us(),
            speaks=self._protocol.speaks,
            protocol=self._protocol.agreed,
            place=self._primary_order.place,
            uses=self._protocol.version,
            redis=self._redis(),
            release=RELEASE,
            auth=self._runtime.auth_marks()[0],
        )

    def vectors(self, peer: Name) -> Vectors:
        """Return the durable vectors, the view, K and retired actors, for a peer."""
        replica = self._replica_set.replica
        durable, entries = replica.durable, self._members.reported_view.entries
        same = self._replica_set.of(peer).log == durable.retired.log
        return Vectors(
            vv=dict(durable.vv),
            clock=dict(replica.reported_clock),
            view=dict(entries),
            replica_count=replica.membership.replica_count if entries else None,
            retired=b"" if same else durable.retired.encode(),
            dropped=dict(durable.dropped),
            cuts=dict(durable.cuts),
        )

    def heard(self, peer: Name, boot_id: int) -> None:
        """Record a verified message of a peer."""
        self._primary_order.reconsider()
        if self._members.heard(peer, boot_id):
            self._replica_set.restarted(peer)
            self._standing.restarted(peer)

    def learn_header(self, peer: Name, boot_id: int, header: Header) -> None:
        """Learn the state of a peer from the header of a message that was ``heard``."""
        self._protocol.heard(peer, header)
        replica, state = self._replica_set.replica, self._replica_set.of(peer)
        state.standing = header.standing
        state.holds_all = header.holds_all
        # A request and an answer may overtake each other.  A node that forgot the place
        # of a replica could decide beside it (R23).
        if header.place or header.wall_us > state.wall_us:
            state.place = header.place
        state.actor, state.redis = header.actor, header.redis
        state.retired, state.log = header.retired, header.log
        state.wall_us, state.release = header.wall_us, header.release
        state.auth = header.auth
        state.clock_ahead_s = (header.wall_us - self._runtime.wall_us()) / 1e6
        self._members.liveness.heard_of(header.ages_ms, self._runtime.now())
        replica.hear_lamport(header.lamport)
        self._replica_set.share_generation()
        if header.actor == replica.actor and boot_id != self._runtime.boot_id:
            self._log.error(
                "{peer} uses this node's identity {actor}; continuing under a new "
                "identity",
                peer=peer,
                actor=header.actor,
            )
            replica.take_incarnation(self._runtime.rng)
        self._standing.heard_header()

    def learn_vv(self, peer: Name, vv: VersionVector) -> None:
        """Learn a peer's VV; detects writes of our actor that are not ours (R1)."""
        self._replica_set.of(peer).vv = vv
        self._replica_set.notice_clash(peer, vv)
        self._standing.heard_vv(peer)
