"""
One request to a peer: connect, send, receive and verify, all within time limits.

Invariant: a ``PeerCall`` ends exactly once.  Then its timer is stopped, and its
connection is either back in the pool and usable, or closed.  A connection that is still
being made for it goes to the pool.

Rule: R29, protocol version.
"""

from __future__ import annotations

import hashlib
import os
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

from .api import Reply
from .connections import Lost, PeerConnection, PeerConnections, PeerPool, Upload
from .deadlines import Alarm, Deadlines
from .envelope import NONCE_BYTES, Envelope, Signer, peer_path
from .frames import REQUEST_BYTES_MAX
from .gate import PeerWarnings
from .sockets.addresses import AddressBook
from .sockets.certificates import Certificates
from .sockets.tls import OneProtocol, TlsFailed, connect_secured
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
    connecting_s: float
    """Limit for making a connection, even if the request that needed it has ended."""
    progress_s: float
    """A request fails if nothing was sent or received for this long."""
    connections: PeerConnections
    traffic: Traffic
    certificates: Certificates | None
    """The certificates for TLS; None if connections to peers are in plain text."""
    peer_warnings: PeerWarnings
    port_offset: int
    """Added to the port in a peer's name: each group has a port of its own."""


class Question(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """An encoded request to a peer, with its receiver and its time limits."""

    peer: Name
    version: int
    """The protocol version in which the request is sent."""
    body: bytes
    repeatable: bool
    """Whether the request is idempotent, so that it may be sent a second time."""
    with_treq: bool
    is_forward: bool = False
    """Whether this is a forwarded client request, on which a busy peer may work in
    silence; then the timeout for a stalled connection does not apply."""
    connect_s: float
    total_s: float


class PeerCall:
    """One request to a peer, from connecting to the verified answer or a timeout."""

    _log = Logger()

    def __init__(
        self,
        question: Question,
        pool: PeerPool,
        wiring: Wiring,
        ended: Callable[[PeerCall], None],
    ) -> None:
        """:param ended: called just before ``reply`` fires."""
        self.pool = pool
        self.reply: Deferred[Reply] = Deferred(self._cancel)
        """Fires or fails as in ``PeerTransport.ask``."""
        self._question, self._wiring, self._ended = question, wiring, ended
        progress_s = question.total_s if question.is_forward else wiring.progress_s
        self._deadlines = Deadlines(
            wiring.alarm, question.total_s, progress_s, self.stop
        )
        self._connection: PeerConnection | None = None
        self._is_first_frame = self._is_over = False
        self._request_envelope: Envelope | None = None
        self._answer_envelope: Envelope | None = None
        self._pending: Deferred[Any] | None = None
        """The wait for a connection, or for the HTTP answer."""

    def start(self) -> None:
        """Send the request as soon as there is a connection."""
        connection = self.pool.take()
        if connection is None:
            self._deadlines.connecting(self._question.connect_s)
            self._pending = self.pool.wait(self._connect)
            self._pending.addCallback(self._send).addErrback(self.failed)
        else:
            self._send(connection)

    @property
    def connected(self) -> bool:
        """Whether the request has a connection, so that it may have been sent."""
        return self._connection is not None

    # Request and answer.

    def _send(self, connection: PeerConnection) -> None:
        question, frames = self._question, connection.frames
        self._connection = connection
        self._deadlines.connected(transfer_s(len(question.body)))
        if (
            frames is not None
            and frames.version == question.version
            and not question.with_treq
            and len(question.body) <= REQUEST_BYTES_MAX
            and (frames.received or self._may_try_frames())
        ):
            self._is_first_frame = not frames.received
            self._wiring.traffic.sent += len(question.body)
            connection.send_frame(question.body, self)
        else:
            connection.begin_post(self)
            self._pending = ensureDeferred(self._post(connection))
            self._pending.addCallbacks(self.answered, self.failed)

    def _may_try_frames(self) -> bool:
        # Try only with a repeatable request: an HTTP proxy may have passed on the
        # offer, and then refuses the first frame.
        return self._question.repeatable and self.pool.may_try_frames

    async def _post(self, connection: PeerConnection) -> bytes:
        """Send the request with HTTP, and return the verified body of the answer."""
        question, wiring = self._question, self._wiring
        upload = Upload(question.body, connection)
        self._request_envelope, signature = wiring.signer.sign_request(
            question.peer,
            question.body,
            nonce=os.urandom(NONCE_BYTES),
            version=question.version,
        )
        peer, path = question.peer, peer_path(question.version)
        try:
            if question.with_treq:
                body = await post(
                    connection, upload, peer=peer, path=path, signature=signature
                )
            else:
                head = _HEAD % (path.encode(), peer.encode(), signature)
                body = await connection.request(head, upload)
        finally:
            if upload.sent:
                wiring.traffic.sent += len(question.body)
        assert self._answer_envelope is not None
        self._answer_envelope.check_body(hashlib.sha256(body).digest(), len(body))
        boot_id, frames = self._answer_envelope.boot_id, None
        if connection.offers_frames:
            frames = wiring.signer.frames(self._request_envelope, boot_id, asks=True)
        connection.end_post(boot_id, frames, is_sent=upload.sent)
        return body

    def expect(self, length: int) -> None:
        self._deadlines.extend(transfer_s(length))

    def progress(self) -> None:
        self._deadlines.progress()

    def check_head(self, code: int, signatures: list[bytes], length: int) -> None:
        if code != 200:
            raise BadPeerMessage(
                f"unsigned answer with status {code}; does the peer have another "
                "secret or version, or require TLS?"
            )
        assert self._request_envelope is not None
        self._answer_envelope = self._wiring.signer.verify_answer(
            signatures, self._request_envelope
        )
        if length != self._answer_envelope.length:
            raise BadPeerMessage("the Content-Length is not the signed length")
        self.expect(length)

    # The connection.

    def _connect(self) -> Deferred[PeerConnection]:
        limit_s = max(self._question.connect_s, self._wiring.connecting_s)

        def too_late(result: object, limit_s: float) -> Failure:
            return Failure(PeerUnreachable(f"no connection within {limit_s:g} s"))

        return ensureDeferred(self._connect_within(limit_s)).addTimeout(
            limit_s, self._wiring.reactor, too_late
        )

    async def _connect_within(self, limit_s: float) -> PeerConnection:
        host, port = split_name(self._question.peer)
        port += self._wiring.port_offset
        addresses = self._wiring.addresses
        problem, error_types = "the host name has no address", set()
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
                error_types.add(type(error))
                # Some of Twisted's errors end with the text of the original failure.
                problem = f"{address}: {str(error).partition(': [Failure')[0]}"
                continue
            addresses.worked(host, address)
            return connection
        failure = PeerRefused if error_types == {NothingListens} else PeerUnreachable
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
                self._warn_of_tls(error)
                if wiring.certificates.files.required:
                    raise
            else:
                return connection
        connection = PeerConnection(wiring.connections)
        await endpoint.connect(OneProtocol(connection))
        return connection

    def _warn_of_tls(self, error: TlsFailed) -> None:
        self._wiring.peer_warnings.warn(
            self._question.peer,
            PeerUnreachable(str(error)),
            _NO_TLS,
            every_s=NO_TLS_INTERVAL_S,
        )

    # The end.

    def answered(self, body: bytes) -> None:
        connection, wiring = self._connection, self._wiring
        if connection is None:
            return
        wiring.traffic.received += len(body)
        if self._is_first_frame:
            self._is_first_frame = False
            self.pool.first_frame_answered(connection)
        try:
            answer = wiring.codec.decode_answer(body)
        except Exception:
            self.failed(Failure())
            return
        self._is_over = True
        self._deadlines.stop()
        if connection.closing:
            self._hang_up(is_suspect=False)
        else:
            self.pool.free(connection)
        self._ended(self)
        self.reply.callback(Reply(connection.boot_id, answer))

    def failed(self, failure: Failure) -> None:
        if self._is_over:
            return
        error, connection = failure.value, self._connection
        # Retry if a reused connection was closed: the peer may have closed it as idle
        # just before the request.  That does not apply to a new connection.
        was_closed = isinstance(error, Lost) and connection and connection.is_reused
        if (was_closed or self._is_first_frame) and self._question.repeatable:
            self._hang_up(is_suspect=True)
            self.start()
        elif isinstance(error, PeerError | CancelledError):
            self.stop(error)
        else:
            peer = self._question.peer
            self._log.failure(
                "internal error in a request to {peer}", failure, peer=peer
            )
            self.stop(PeerTimedOut("internal error; see this node's log"))

    def _cancel(self, _: object) -> None:
        self.stop(CancelledError())

    def stop(self, error: PeerError | CancelledError) -> None:
        """Abort the request now; ``reply`` fails with ``error``."""
        if self._is_over:
            return
        self._is_over = True
        self._deadlines.stop()
        if self._pending is not None:
            self._pending.cancel()
        is_suspect = isinstance(error, PeerError)
        if is_suspect and self._connection is not None:
            if self._is_first_frame and self.pool.excuse_first_frame(self._connection):
                self._is_first_frame = False  # Do not give up frames this time.
            # Resolve the name again: another node may now have the old address.
            self._wiring.addresses.failed(split_name(self._question.peer)[0])
        self._hang_up(is_suspect=is_suspect)
        self._ended(self)
        self.reply.errback(error)

    def _hang_up(self, *, is_suspect: bool) -> None:
        """
        Close the connection.

        :param is_suspect: whether the peer or the network has failed.
        """
        connection, self._connection = self._connection, None
        if connection is None:
            return
        connection.abort()
        if is_suspect:
            # Close the idle connections, too: the process behind them may be gone.
            self.pool.close_idle()
            if self._is_first_frame:
                self._is_first_frame = False
                self.pool.first_frame_failed()
