"""
The interface through which a node sends requests to its peers.

Rule: R1, identity.
"""

from __future__ import annotations

from typing import Protocol

from msgspec import Struct
from twisted.internet.defer import Deferred

from twisted_kvs.core.causality import Name
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.core.messages.peer import PeerAnswer, PeerRequest


class Reply(Struct, frozen=True, gc=False):
    """A verified answer of a peer."""

    boot_id: int
    """The random id of the process that answered; it changes at each restart."""
    answer: PeerAnswer


class PeerTransport(Protocol):
    """
    Sends requests to peers and returns their answers.

    ``PooledTransport`` in ``transport.py`` implements it, and the peer receives the
    request in ``web/peer_api.py``.
    """

    def ask(
        self,
        peer: Name,
        request: PeerRequest,
        *,
        connect_s: float,
        total_s: float,
        version: int = PROTOCOL_VERSION,
    ) -> Deferred[Reply]:
        """
        Send one request to a peer and wait for its answer.

        A request is retried only if the peer had already closed a keep-alive
        connection, or an HTTP proxy has refused a frame.  Forwarded writes and view
        changes (``AnnounceView``) are never retried, because they are not idempotent.

        :param connect_s: limit for getting a connection, name lookup included.
        :param total_s: limit for request and answer, bodies included.  The request
            also ends if nothing is transferred for ``gossip_progress_s``, unless it is
            a forwarded client request.
        :param version: the protocol version; the peer refuses one that it does not
            speak.
        :returns: fires with the peer's answer, which may be ``Refused``.  Fails with
            ``PeerUnreachable`` if the request was certainly not sent, ``PeerTimedOut``
            if it may have been sent, or ``BadPeerMessage`` if the answer is malformed
            or not signed with the cluster's secret.  ``AnswerTooSlow`` is the timeout
            of an answer that was still arriving.  May be cancelled.
        """

    def close(self) -> Deferred[None]:
        """Close all connections; fires when they are closed."""
