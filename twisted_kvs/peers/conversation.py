"""
One request to a peer: connect, send, receive and verify, all within time limits.

Invariant: a conversation ends exactly once.  Then its timer is stopped, and its
connection is either back in the pool and usable, or closed.  A connection that is still
being made for it goes to the pool.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgspec
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.error import ConnectError, ConnectingCancelledError
from twisted.internet.error import ConnectionRefusedError as NothingListens
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import (
    BadPeerMessage,
    PeerError,
    PeerRefused,
    PeerTimedOut,
    PeerUnreachable,
)
from twisted_kvs.core.messages.codec import Codec
from twisted_kvs.core.names import split_name
from twisted_kvs.core.settings import transfer_s
from twisted_kvs.metrics import Traffic

from .addresses import AddressBook
from .api import Reply
from .certificates import Certificates
from .connections import Lost, PeerConnection, PeerConnections, PeerPool, Upload
from .deadlines import Alarm, Deadlines
from .envelope import Envelope, Signer, peer_path
from .gate import PeerWarnings
from .tls import OneProtocol, TlsFailed, connect_secured
from .treq_request import post

_HEAD = b"POST %b HTTP/1.1\r\nHost: %b\r\nKVS-Peer: %b\r\n"
_NO_TLS = "no TLS with {peer}: {reason}"
NO_TLS_INTERVAL_S = 60.0
"""The shortest time between two warnings that TLS with a peer has failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wiring:
    """The objects and limits that all of a node's requests to peers share."""

    reactor: Any
    alarm: Alarm
    signer: Signer
    codec: Codec
    addresses: AddressBook
    making_s: float
    """Limit for making a connection, even if the request that needed it has ended."""
    progress_s: float
    """A request fails if nothing was sent or received for this long."""
    new_nonce: Callable[[], bytes]
    connections: PeerConnections
    traffic: Traffic
    certificates: Certificates | None
    """None: connections to peers are in plain text."""
    complaints: PeerWarnings
    port_offset: int
    """Added to the port in a peer's name: each group has a port of its own."""


class Question(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """An encoded request to a peer, with its receiver and its time limits."""

    peer: Name
    version: int
    """The protocol version in which the request is sent (R29)."""
    body: bytes
    repeatable: bool
    """Whether the request is idempotent, so that it may be sent a second time."""
    with_treq: bool
    is_forward: bool = False
    """Whether this is a forwarded client request, on which a busy peer may work in
    silence; then the timeout for a stalled connection does not apply."""
    connect_s: float
    total_s: float


class Conversation:
    """One request to a peer, from connecting to the verified answer or a timeout."""

    _log = Logger()

    def __init__(self, question: Question, *, pool: PeerPool, wiring: Wiring) -> None:
        """Prepare the request; nothing is sent before ``start``."""
        self.pool = pool
        self._question = question
        self._wiring = wiring
        self._deadlines = Deadlines(
            wiring.alarm,
            total_s=question.total_s,
            progress_s=question.total_s if question.is_forward else wiring.progress_s,
            expired=self.stop,
        )
        self._upload: Upload | None = None
        """The body of the current attempt; None until there is a connection."""
        self._sent: Envelope | None = None
        self._answer: Envelope | None = None
        self._verdict: PeerError | None = None
        self._running: Deferred[Reply] | None = None

    def start(self) -> Deferred[Reply]:
        """Send the request; the Deferred fires or fails as in ``PeerTransport.ask``."""
        self._running = ensureDeferred(self._ask())
        return self._running.addBoth(self._ended)

    def stop(self, error: PeerError) -> None:
        """Abort the request now; its Deferred fails with ``error``."""
        if self._verdict is None and self._running is not None:
            self._verdict = error
            self._running.cancel()

    @property
    def connected(self) -> bool:
        """Whether the request has a connection, so that it may have been sent."""
        return self._upload is not None

    # Request and answer.

    async def _ask(self) -> Reply:
        while True:
            try:
                return await self._attempt()
            except Lost:
                # The peer may have closed an idle connection just before the request
                # was sent over it.  That does not explain the loss of a new one.
                assert self._upload is not None
                if not (self._upload.connection.kept and self._question.repeatable):
                    raise
            # The other idle connections are as old, so they are probably closed, too.
            self.pool.close_idle()

    async def _attempt(self) -> Reply:
        question, wiring = self._question, self._wiring
        self._upload = None
        connection = self.pool.take()
        if connection is None:
            self._deadlines.connecting(question.connect_s)
            connection = await self.pool.wait(self._connect)
        connection.user = self
        self._deadlines.extend(transfer_s(len(question.body)))
        self._deadlines.connected()
        self._upload = upload = Upload(question.body, connection)
        self._sent, seal = wiring.signer.sign_request(
            question.peer,
            question.body,
            nonce=wiring.new_nonce(),
            version=question.version,
        )
        peer, path = question.peer, peer_path(question.version)
        try:
            if question.with_treq:
                body = await post(connection, upload, peer=peer, path=path, seal=seal)
            else:
                head = _HEAD % (path.encode(), peer.encode(), seal)
                body = await connection.request(head, upload)
        finally:
            if upload.sent:
                wiring.traffic.sent += len(question.body)
        assert self._answer is not None
        self._answer.check_body(hashlib.sha256(body).digest(), len(body))
        wiring.traffic.received += len(body)
        return Reply(self._answer.boot_id, wiring.codec.decode_answer(body))

    def progress(self) -> None:
        self._deadlines.progress()

    def check_head(self, code: int, seals: list[bytes], length: int) -> None:
        if code != 200:
            raise BadPeerMessage(
                f"unsigned answer with status {code}; does the peer have another "
                "secret or version, or require TLS?"
            )
        assert self._sent is not None
        self._answer = self._wiring.signer.verify_answer(seals, self._sent)
        if length != self._answer.length:
            raise BadPeerMessage("the Content-Length is not the signed length")
        self._deadlines.extend(transfer_s(length))

    # The connection.

    def _connect(self) -> Deferred[PeerConnection]:
        limit_s = max(self._question.connect_s, self._wiring.making_s)

        def too_late(result: object, limit_s: float) -> Failure:
            return Failure(PeerUnreachable(f"no connection within {limit_s:g} s"))

        return ensureDeferred(self._connect_within(limit_s)).addTimeout(
            limit_s, self._wiring.reactor, too_late
        )

    async def _connect_within(self, limit_s: float) -> PeerConnection:
        host, port = split_name(self._question.peer)
        port += self._wiring.port_offset
        addresses = self._wiring.addresses
        problem, kinds = "the host name has no address", set()
        for address in await addresses.find(host):
            kind = TCP6ClientEndpoint if ":" in address else TCP4ClientEndpoint
            endpoint = kind(self._wiring.reactor, address, port, timeout=limit_s)
            try:
                connection = await self._open(endpoint)
            except (CancelledError, ConnectingCancelledError) as error:
                addresses.failed(host, address)
                raise CancelledError from error
            except (ConnectError, OSError, TlsFailed) as error:
                addresses.failed(host, address)
                kinds.add(type(error))
                # Some of Twisted's errors end with the text of the original failure.
                problem = f"{address}: {str(error).partition(': [Failure')[0]}"
                continue
            addresses.worked(host, address)
            return connection
        failure = PeerRefused if kinds == {NothingListens} else PeerUnreachable
        where = f" at its group's port {port}" if self._wiring.port_offset else ""
        raise failure(f"cannot connect to {self._question.peer}{where}: {problem}")

    async def _open(self, endpoint: IStreamClientEndpoint) -> PeerConnection:
        """Connect over TLS if possible; in plain text only if that is allowed."""
        wiring = self._wiring
        if wiring.certificates is not None:
            connection = PeerConnection(wiring.connections)
            try:
                context = wiring.certificates.client()
                await connect_secured(endpoint, connection, context)
            except TlsFailed as error:
                self._complain_of_tls(error)
                if wiring.certificates.files.required:
                    raise
            else:
                return connection
        connection = PeerConnection(wiring.connections)
        await endpoint.connect(OneProtocol(connection))
        return connection

    def _complain_of_tls(self, error: TlsFailed) -> None:
        self._wiring.complaints.warn(
            self._question.peer,
            PeerUnreachable(str(error)),
            _NO_TLS,
            every_s=NO_TLS_INTERVAL_S,
        )

    # Cleanup.

    def _ended(self, result: Reply | Failure) -> Reply | Failure:
        self._deadlines.stop()
        upload, failed = self._upload, isinstance(result, Failure)
        if upload is not None:
            upload.connection.user = None
            if failed or not upload.sent or upload.connection.closing:
                upload.connection.transport.abortConnection()
            else:
                self.pool.free(upload.connection)
        if not isinstance(result, Failure):
            return result
        cancelled = self._verdict is None and result.check(CancelledError)
        if upload is not None and not cancelled:
            # The idle connections lead to the same process, which may be gone.
            self.pool.close_idle()
            # The peer may have moved, and another node may have its old address.
            self._wiring.addresses.failed(split_name(self._question.peer)[0])
        if self._verdict is not None:
            return Failure(self._verdict)
        if not cancelled and not result.check(PeerError):
            self._log.failure(
                "internal error in a request to {peer}",
                result,
                peer=self._question.peer,
            )
            return Failure(PeerTimedOut("internal error; see this node's log"))
        return result
