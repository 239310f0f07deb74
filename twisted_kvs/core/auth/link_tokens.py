"""
The token with which a shop reaches its head office.

It is signed like an access token, but has the rules of a link in place of rights.  So
it is valid only for the requests of that link, and for no other path or port.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import Literal

import msgspec

from twisted_kvs.core.errors import Unauthorized
from twisted_kvs.core.keys.link_rules import LinkRules

from .access_tokens import sign_claims, token_id, verified_claims

DAY_S = 86400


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


_decode = msgspec.json.Decoder(LinkToken).decode


def decode_link_token(
    text: bytes, secrets: Sequence[bytes] | None, revoked: Container[str] = ()
) -> LinkToken:
    """
    Verify the token of a link and return its claims; the expiry is not checked.

    :param secrets: None at a node that needs no tokens.
    :raises Unauthorized: if the token is invalid or revoked.
    """
    token = verified_claims(text, secrets, _decode)
    if token.sub != token.rules.name:
        raise Unauthorized("the token is signed, but has the rules of another shop")
    if token.sub in revoked or token.id in revoked:
        raise Unauthorized(f"the token of {token.sub} is revoked")
    return token
