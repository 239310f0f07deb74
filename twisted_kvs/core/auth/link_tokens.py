"""
The token with which a shop reaches its head office.

It is signed like an access token, but has the rules of a link in place of rights.  So
it is valid only for the requests of that link, and for no other path or port.

The token is in the link file that ``kvs link add`` makes for a shop.  Suppose that an
operator makes a second file, while the shop still runs with the first.  The shop's
machine is stolen, and the operator revokes the second file, the one at hand.  A line in
the auth file with only that file's id would leave the thief connected.  So a second
line revokes all files of the shop up to that time::

    revoked shop37/5f0c6e2b9d41a783
    revoked shop37/fff1799097905123

The second line has the form of an id, and holds the time of issue after ``fff``.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Literal

import msgspec

from twisted_kvs.core.errors import Unauthorized
from twisted_kvs.core.keys.link_rules import LinkRules

from .access_tokens import token_id
from .web_tokens import sign_claims, verified_claims

DAY_S = 86400
_UP_TO = re.compile(r"(.+)/fff([0-9]{13})")
"""Matches the second line; the digits are milliseconds since the epoch.  The id of a
token has this form by chance once in two million times."""


class LinkToken(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The claims of a link's token; times are seconds since the epoch."""

    sub: str
    scope: Literal["link"]
    rules: LinkRules
    iat: float
    """When ``kvs link add`` has issued the first token; renewals keep it."""
    days: int
    """For how long each renewal is valid."""
    exp: float

    @classmethod
    def issue(cls, rules: LinkRules, *, days: int, now: float) -> LinkToken:
        return cls(rules.name, "link", rules, now, days, now + days * DAY_S)

    @property
    def id(self) -> str:
        """The id by which an auth file revokes this token, with its renewals."""
        return link_id(self.sub, self.iat)

    @property
    def id_with_older(self) -> str:
        """The id by which an auth file also revokes the shop's older tokens."""
        return f"{self.sub}/fff{_milliseconds(self.iat):013}"

    def renewed(self, now: float) -> LinkToken:
        """
        Return the token with a later expiry.  All renewals of one day give the same
        token.  For a lifetime below 24 days, that period is a 24th of the lifetime.
        """
        step_s = min(DAY_S, self.days * DAY_S // 24)
        until = now - now % step_s + self.days * DAY_S
        return msgspec.structs.replace(self, exp=max(self.exp, until))

    def encode(self, secret: bytes) -> str:
        return sign_claims(self, secret)


def link_id(name: str, issued: float) -> str:
    """Return the ``id`` of the token that was issued for a shop at this time."""
    return token_id(name, repr(issued).encode())


def _milliseconds(issued: float) -> int:
    # Clamp the time: another program may have issued the token.
    return int(min(max(1000 * issued, 0), 10**13 - 1))


class RevokedLinks:
    """The tokens of links that the lines of an auth file revoke."""

    def __init__(self, revoked: frozenset[str] = frozenset()) -> None:
        self._revoked = revoked
        matches = filter(None, map(_UP_TO.fullmatch, sorted(revoked)))
        self._up_to_ms = {match[1]: int(match[2]) for match in matches}
        """For each shop the latest of its times, which sorts last."""

    def has(self, name: str, issued: float) -> bool:
        """Whether the token that was issued for a shop at this time is revoked."""
        is_older = _milliseconds(issued) <= self._up_to_ms.get(name, -1)
        return is_older or not self._revoked.isdisjoint((name, link_id(name, issued)))


_decode = msgspec.json.Decoder(LinkToken).decode


def decode_link_token(
    text: bytes, secrets: Sequence[bytes] | None, revoked: RevokedLinks | None = None
) -> LinkToken:
    """
    Verify the token of a link and return its claims; the expiry is not checked.

    :param secrets: None at a node that needs no tokens.
    :raises Unauthorized: if the token is invalid or revoked.
    """
    token = verified_claims(text, secrets, _decode)
    if token.sub != token.rules.name:
        raise Unauthorized("the token is signed, but has the rules of another shop")
    if revoked and revoked.has(token.sub, token.iat):
        raise Unauthorized(f"the token of {token.sub} is revoked")
    return token
