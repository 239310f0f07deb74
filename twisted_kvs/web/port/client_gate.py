"""
Checks the access tokens of clients, for all routes in one place.

Invariant: the body of a request is not read before its token was checked.  Operations
that write call ``check_writes`` when they have parsed the body; other operations need
not check anything.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from attrs import define

from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.errors import Forbidden, Unauthorized
from twisted_kvs.core.messages.requests import Write

from .request import HttpRequest, Right

# Keep these as globals: attributes of an enum are slow before Python 3.12.
_NONE, _KNOWN, _ADMIN, _LINK = Right.NONE, Right.KNOWN, Right.ADMIN, Right.LINK


@define(eq=False, repr=False, slots=False)
class ClientGate:
    """Authenticates and authorizes a client's HTTP request by its access token."""

    _decode: Callable[[bytes], AccessToken]
    """Returns the access token in an ``Authorization`` header, even an expired one, or
    raises ``Unauthorized``."""
    _wall_us: Callable[[], int]
    """Wall clock in microseconds since the epoch."""
    _decode_link: Callable[[bytes], LinkToken]
    """The same as ``_decode``, for the token of a link."""

    def check(self, request: HttpRequest) -> None:
        """
        Check the token of a request that has a route, and set ``request.token``.

        A stream calls this again while it runs, because tokens expire.

        :raises Unauthorized: without a valid token.
        :raises Forbidden: if the token does not have the right that the route needs, or
            does not allow a key that the path or the query names.
        """
        route = request.route
        assert route is not None
        right = route.right
        if right is _NONE:
            return
        header = request.headers.get(b"authorization", b"")
        if right is _LINK:
            link_token = self._decode_link(header)
            self._check_expiry(link_token.sub, link_token.exp)
            request.link_token = link_token
            return
        token = self._decode(header)
        self._check_expiry(token.name, token.expires_s)
        request.token = token
        if right is _KNOWN:
            return
        token.check_right(right)
        if right is _ADMIN:
            return
        names = route.names
        for key in (request.key,) if names is None else names(request.query):
            token.check_key(key)

    def _check_expiry(self, name: str, expires_s: float) -> None:
        if expires_s * 1e6 <= self._wall_us():
            raise Unauthorized(f"the token of {name} has expired")

    def reads_all(self, request: HttpRequest) -> bool:
        """Whether a client may read all keys; for routes that ``check`` skips."""
        try:
            token = self._decode(request.headers.get(b"authorization", b""))
        except Unauthorized:
            return False
        return token.reads_all and token.expires_s * 1e6 > self._wall_us()


def check_writes(token: AccessToken, writes: Sequence[Write]) -> None:
    """
    Check that a token allows the keys of writes, and reading if one has a condition.

    :raises Forbidden: if the token lacks a key or that right.
    """
    for at, write in enumerate(writes):
        try:
            token.check_key(write.key)
            if write.expects is not None:
                # Require "read": a condition reveals something about the value.
                token.check_right(Right.READ)
        except Forbidden as error:
            if len(writes) == 1:
                raise
            raise Forbidden(f"writes[{at}]: {error}", at=at) from None
