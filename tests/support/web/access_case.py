"""A node that demands access tokens, and tokens for it."""

from __future__ import annotations

from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.web.fakes import (
    FakeOperations,
    RawClient,
    Received,
    gate_of,
    match_of,
    no_link,
)
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import decode_header, encode_token
from twisted_kvs.core.settings import Settings
from twisted_kvs.limits.admission import PortState
from twisted_kvs.web.api import Answer
from twisted_kvs.web.port.client_gate import ClientGate
from twisted_kvs.web.port.http_port import HttpPort
from twisted_kvs.web.port.request import HttpRequest, Match

SECRET = b"s" * 32
NOW_S = 1_800_000_000
JSON = "application/json"


def bearer(
    *rights: str, prefix: str = "", expires_s: float = NOW_S + 1, name: str = "shop"
) -> str:
    """Return the header with a new token."""
    token = AccessToken(name, frozenset(rights), prefix, expires_s)
    return f"Bearer {encode_token(token, SECRET)}"


class AccessCase(SynchronousTestCase):
    """A node with an auth file."""

    origins: tuple[str, ...] = ()
    """Web sites whose pages may use the node."""

    def setUp(self) -> None:
        """Start the node."""
        self.node = FakeOperations()
        self.node.values["cart/7"] = b'"milk"'

        def answer(request: HttpRequest) -> Answer:
            return Answer(200, b"{}")

        match = match_of(
            self.node,
            live=answer,
            ready=answer,
            metrics=answer,
            status=answer,
            activity=answer,
            conflicts=answer,
        )
        self.client = self.connect(match)

    def connect(self, match: Match) -> RawClient:
        """Connect to a port that requires access tokens."""
        clock = Clock()
        self.site = HttpPort(
            match,
            state=PortState(Settings(), clock),
            gate=gate_of(),
            client_gate=ClientGate(
                lambda header: decode_header(header, [SECRET]),
                wall_us=lambda: NOW_S * 10**6,
                decode_link=no_link,
            ),
            reactor=clock,
            origins=self.origins,
        )
        return RawClient.of(self.site)

    def ask(
        self, method: str, path: str, token: str | None, body: str = "", **headers: Any
    ) -> Received:
        """Send a request."""
        if token is not None:
            headers["authorization"] = token
        return self.client.ask(method.encode(), path.encode(), body.encode(), **headers)

    def status(self, *request: Any, **headers: Any) -> int:
        """Send a request through each of the two parsers; return the status."""
        status = self.ask(*request, **headers).status
        # With this header, twisted.web parses the request.
        self.assertEqual(
            self.ask(*request, connection="close", **headers).status, status
        )
        return status
