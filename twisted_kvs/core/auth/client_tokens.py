"""Encodes the access token of a client as a JSON Web Token, and decodes it."""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import Annotated

import msgspec

from twisted_kvs.core.errors import Unauthorized

from .access_tokens import NAME, RIGHTS, AccessToken, check_name, token_id
from .web_tokens import sign_claims, verified_claims

_RIGHT = f"(?:{'|'.join(RIGHTS)})"


class _Claims(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """All claims but ``prefix`` are standard JWT claims (RFC 7519, RFC 8693)."""

    sub: Annotated[str, msgspec.Meta(pattern=rf"^{NAME}\Z")]
    scope: Annotated[str, msgspec.Meta(pattern=rf"^{_RIGHT}(?: {_RIGHT})*\Z")]
    prefix: str
    exp: float
    iat: float = 0.0
    """When the token was issued; many libraries add it."""


_decode_claims_json = msgspec.json.Decoder(_Claims).decode


def encode_token(token: AccessToken, secret: bytes) -> str:
    """
    Return an access token as a signed JSON Web Token.

    :param secret: a line of the auth file.
    :raises BadConfiguration: if the name is invalid or the prefix is too long.
    """
    check_name(token.name)
    scope = " ".join(right for right in RIGHTS if right in token.rights)
    return sign_claims(
        _Claims(token.name, scope, token.prefix, token.expires_s), secret
    )


def decode_token(
    text: bytes, secrets: Sequence[bytes], revoked: Container[str] = ()
) -> AccessToken:
    """
    Verify a JSON Web Token and return its content; the expiry is not checked.

    :param secrets: the secrets of the auth file; one of them must have signed the
        token.
    :raises Unauthorized: if the token is invalid or revoked.
    """
    claims = verified_claims(text, secrets, _decode_client_claims)
    if claims.sub in revoked or token_id(claims.sub, text) in revoked:
        raise Unauthorized(f"the token of {claims.sub} is revoked")
    rights = frozenset(claims.scope.split(" "))
    return AccessToken(claims.sub, rights, claims.prefix, claims.exp)


def _decode_client_claims(data: bytes) -> _Claims:
    try:
        return _decode_claims_json(data)
    except msgspec.ValidationError:
        if b'"scope":"link"' in data:
            raise Unauthorized(
                "the token of a shop is valid only for its link; see: kvs token"
            ) from None
        raise


def decode_header(
    header: bytes, secrets: Sequence[bytes], revoked: Container[str] = ()
) -> AccessToken:
    """
    Verify the token in the HTTP header ``Authorization``, and return its content.

    :raises Unauthorized: if the token is missing, invalid or revoked.
    """
    return decode_token(bearer(header), secrets, revoked)


def bearer(header: bytes) -> bytes:
    """Return the text of the token in ``Authorization``, or raise ``Unauthorized``."""
    scheme, _, text = header.partition(b" ")
    if scheme.lower() != b"bearer":
        raise Unauthorized(
            "a token is needed; send the header Authorization: Bearer TOKEN"
        )
    return text.strip(b" ")
