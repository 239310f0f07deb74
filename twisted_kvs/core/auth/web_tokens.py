"""
Signs and verifies JSON Web Tokens (RFC 7519), for clients and links.

HMAC-SHA256 is the only algorithm.  A header parameter that is not defined here is
refused, as is an unknown claim by the caller's type: it might restrict the token.

A token has only one valid text.  An auth file revokes a token by the hash of its text,
and PyJWT also accepts a signature with padding.  So the holder of a revoked token could
append ``=`` to it, and go on.  ``test_a_revoked_token_has_no_other_text`` in
``core/auth/test_access_tokens.py`` tries that.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Literal, TypeVar

import jwt
import msgspec

from twisted_kvs.core.errors import BadConfiguration, Unauthorized

TOKEN_BYTES_MAX = 4096
NO_SECRET = bytes(32)
"""Signs the token of a link whose head office has no auth file; no file can have it."""
_ALGORITHM = "HS256"
_T = TypeVar("_T")


class _Header(msgspec.Struct, forbid_unknown_fields=True):
    alg: Literal["HS256"]
    typ: str = "JWT"
    kid: str = ""
    """The JWT key id.  Accepted and ignored: all secrets are tried."""


def sign_claims(claims: msgspec.Struct, secret: bytes) -> str:
    """Return a JSON Web Token; raise ``BadConfiguration`` if it is too long."""
    key = jwt.Key.from_secret(secret, _ALGORITHM)
    text = jwt.api_jws.encode(msgspec.json.encode(claims), key)
    if len(text) > TOKEN_BYTES_MAX:
        raise BadConfiguration(
            f"a token has at most {TOKEN_BYTES_MAX} bytes: "
            "the prefix is too long, or a link has too many rules"
        )
    return text


def verified_claims(
    text: bytes, secrets: Sequence[bytes] | None, decode: Callable[[bytes], _T]
) -> _T:
    """
    Verify a JSON Web Token and decode its claims, or raise ``Unauthorized``.

    :param secrets: None at a node that needs no tokens.
    """
    token = _verified_parts(text, secrets)
    try:
        msgspec.convert(token["header"], _Header)
        return decode(token["payload"])
    # In older releases of msgspec, its errors do not derive from ValueError.
    except (ValueError, msgspec.MsgspecError) as error:
        raise Unauthorized(f"the token is signed, but invalid: {error}") from None


def _verified_parts(text: bytes, secrets: Sequence[bytes] | None) -> dict[str, Any]:
    options: jwt.types.SigOptions = {"verify_signature": secrets is not None}
    if len(text) <= TOKEN_BYTES_MAX and not text.endswith(b"="):
        with suppress(jwt.InvalidTokenError):  # No other secret would change that.
            for secret in [NO_SECRET] if secrets is None else secrets:
                key = jwt.Key.from_secret(secret, _ALGORITHM)
                with suppress(jwt.InvalidSignatureError):
                    return jwt.api_jws.decode_complete(text, key, options=options)
    raise Unauthorized(
        "the token is invalid: no line of this node's auth file has signed it with "
        f"{_ALGORITHM}"
    )
