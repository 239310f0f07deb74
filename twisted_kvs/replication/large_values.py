"""
Preloading: a large value reaches the disks of the replicas before its version exists.

Commits and pushes keep their order, so each small write would wait for the large one
before it.  A node therefore first writes a large value to its store, and sends it to
the near replicas, both in pieces.  Commit and push then only refer to it (R8).

Invariant: preloading changes no state of a replica.  Where it fails, the commit, the
push or a pull carries the whole value.
"""

from __future__ import annotations

import io
from collections import deque
from collections.abc import AsyncIterator, Iterable
from contextlib import ExitStack, asynccontextmanager
from dataclasses import KW_ONLY, dataclass

from msgspec.structs import asdict, replace
from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import Dot, Name, VersionVector, covers, leq
from twisted_kvs.core.errors import Overloaded, PeerError
from twisted_kvs.core.messages.peer import (
    Preload,
    PreloadAnswer,
    PreloadedPush,
    Push,
    Refused,
)
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.settings import LARGE_BYTES, MIB, transfer_s
from twisted_kvs.core.values import UNREAD

from .messenger import Messenger
from .replica_set import ReplicaSet

PIECE_BYTES = MIB
RECEIVED_BYTES_MAX = 65 * MIB
"""The memory limit for large values that peers have sent ahead of their writes
(preloaded); enough for four values of the maximum size."""
KEPT_S = 5.0
"""How long a replica keeps a large value that a peer sends ahead of its write, while
waiting for the value's next chunk or for the push of the write itself."""
PUSH_S = 2.0
"""For this long after the commit of a large value, gossip does not send it to a peer,
because the eager push is probably delivering it already."""
RECENT_MAX = 64


@dataclass(slots=True)
class _Received:
    """
    A large value that a peer sends to this node in chunks, ahead of the write that will
    refer to it.
    """

    length: int
    until: float
    pieces: io.BytesIO
    value: bytes = b""
    """The complete large value that a peer has sent in chunks; empty until the last
    chunk has arrived."""


@dataclass(eq=False, repr=False)
class LargeValues:
    """
    Preloads large values: copies them to this node's disk and to the near replicas
    ahead of their write, so that they do not hold up small writes.  Also receives the
    values that peers preload here.
    """

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    _: KW_ONLY
    messenger: Messenger

    def __post_init__(self) -> None:
        self._storage = self.replica_set.storage
        self._one_at_a_time = DeferredLock()
        self._stopped = False
        self._sent: dict[int, dict[Name, int]] = {}
        """For each large value that is sent ahead of its write, by its ``id``: the
        peers that have received all of it, each with the number (ticket) by which the
        write's push refers to the value."""
        self._received: dict[tuple[Name, int], _Received] = {}
        self._vv = self.replica_set.replica.durable.vv
        self._recent: deque[tuple[float, VersionVector, Dot]] = deque(maxlen=RECENT_MAX)
        """The large versions that were committed last, so that gossip does not resend
        one that is being pushed.  For each: the time of the commit, the version vector
        before the commit, and the version's dot."""

    def stop(self) -> None:
        """
        Make the writes fail whose large values are still being copied to disk and to
        replicas, or wait for that, because the node is stopping.
        """
        self._stopped = True

    def _check_running(self) -> None:
        if self._stopped:
            raise Overloaded("this node is stopping")

    async def _store(self, key: str, value: bytes) -> None:
        await self._storage.preload(value)
        # Cache the old value, which the write is going to read.
        antichains = self.replica_set.replica.antichains
        if not (self._stopped or antichains.is_in_memory(key)):
            await self._storage.prefetch(key)
        self._check_running()
        antichains.applied(key)

    # At the node that writes.

    @asynccontextmanager
    async def preloaded(
        self, writes: AsyncIterator[tuple[str, bytes]]
    ) -> AsyncIterator[None]:
        """
        Copy large values to this node's disk and to the near replicas ahead of their
        write, so that the commits and pushes within the context only refer to them.

        :param writes: keys with their new values.
        :raises Overloaded: if the node stops meanwhile.
        """
        sending: list[Deferred[None]] = []
        with ExitStack() as ending:
            async with self._one_at_a_time:
                async for key, value in writes:
                    self._check_running()
                    ending.callback(self._storage.end_preload, value)
                    ending.callback(self._sent.pop, id(value), None)
                    self._sent[id(value)] = {}
                    for peer in self._near_replicas():
                        sending.append(ensureDeferred(self._send(peer, key, value)))
                    await self._store(key, value)
                for sent in sending:
                    await sent
                self._check_running()
            yield

    def _near_replicas(self) -> list[Name]:
        members = self.members
        return [
            peer
            for peer in members.replicas()
            if peer != members.me
            if not (members.skipped(peer) or members.sites.is_distant(peer))
            if members.peer(peer).failed_since is None
        ]

    async def _send(self, peer: Name, key: str, value: bytes) -> None:
        runtime, holders = self.runtime, self._sent[id(value)]
        # Random, so that a process of the same name does not continue this value.
        ticket, settings = runtime.rng.getrandbits(62), runtime.settings
        until = runtime.now() + transfer_s(len(value))
        for at in range(0, len(value), PIECE_BYTES):
            if self._stopped or runtime.now() >= until:
                return
            piece = Preload(ticket, key, len(value), at, value[at : at + PIECE_BYTES])
            try:
                answer = await self.messenger.ask(
                    peer,
                    piece,
                    connect_s=settings.connect_s,
                    total_s=settings.gossip_progress_s,
                )
            except PeerError:
                self.members.skip(peer)
                return
            if not isinstance(answer, PreloadAnswer):
                return
        holders[peer] = ticket

    def shortened(self, peer: Name, push: Push) -> Push:
        """
        Return a push of writes in which the large values that were sent to the peer in
        advance (preloaded) are replaced by references.
        """
        versions, tickets = list(push.versions), {}
        for at, version in enumerate(versions):
            if peer in (holders := self._sent.get(id(version.value), {})):
                tickets[at] = holders.pop(peer)
                versions[at] = replace(version, value=UNREAD)
        fields = asdict(push) | {"versions": versions, "tickets": tickets}
        return PreloadedPush(**fields) if tickets else push

    # At the other replicas.

    async def answer(self, peer: Name, piece: Preload) -> PreloadAnswer | Refused:
        """
        Receive one chunk of a large value that a peer sends ahead of its write; after
        the last chunk, store the value.
        """
        name, until = (peer, piece.ticket), self.runtime.now() + KEPT_S
        held = sum([one.length for one in self._received.values()])
        if not piece.position and held + piece.length <= RECEIVED_BYTES_MAX:
            room = io.BytesIO(bytes(piece.length))
            self._received.setdefault(name, _Received(piece.length, until, room))
        found = self._received.get(name)
        if found is None:
            return Refused(Overloaded.status, "no room for this value; push it whole")
        end = piece.position + len(piece.content)
        if piece.position > found.pieces.tell() or end > found.length:
            return Refused(400, "the piece does not continue its value")
        if piece.position == found.pieces.tell():  # Else the message is a duplicate.
            found.until = until
            found.pieces.write(piece.content)
            if end == found.length:
                found.value = found.pieces.getvalue()
                await self._store(piece.key, found.value)
        return PreloadAnswer()

    def completed(self, peer: Name, push: PreloadedPush) -> Push | None:
        """
        Return a peer's push of writes with its references replaced by the large values
        that the peer has sent in advance; None if one of those values is missing.
        """
        versions = list(push.versions)
        for at, ticket in push.tickets.items():
            found = self._received.get((peer, ticket))
            if found is None or not found.value or at >= len(versions):
                return None
            if versions[at].value != UNREAD:
                return None
            versions[at] = replace(versions[at], value=found.value)
        return replace(push, versions=versions, tickets={})

    def forget(self, peer: Name, tickets: Iterable[int]) -> None:
        """
        Drop the large values with these ids (tickets) that a peer has sent ahead of
        their writes; a value that a commit has used stays in the store.
        """
        for ticket in tickets:
            if (found := self._received.pop((peer, ticket), None)) and found.value:
                self._storage.end_preload(found.value)

    def forget_idle(self) -> None:
        """
        Drop the large values that peers have sent ahead of their writes, if the next
        chunk or the write itself has not arrived within ``KEPT_S``.
        """
        for (peer, ticket), found in list(self._received.items()):
            if found.until < self.runtime.now():
                self.forget(peer, [ticket])

    # For gossip.

    def committed(self, commit: Commit) -> None:
        """
        Remember the versions with large values in a durable commit, so that gossip does
        not resend them while they are being pushed.
        """
        for version in commit.insert:
            if len(version.value or b"") > LARGE_BYTES:
                self._recent.append((self.runtime.now(), self._vv, version.dot))
        self._vv = commit.state.vv

    def is_under_way(self, vv: VersionVector) -> bool:
        """
        Whether a write with a large value is probably being pushed to the peer with the
        version vector ``vv``: the write is recent, and the peer lacks it, but has all
        that this node had before it.
        """
        since = self.runtime.now() - PUSH_S
        return any(
            at > since and not covers(vv, dot) and leq(before, vv)
            for at, before, dot in self._recent
        )
