"""URL-safe base64 without padding, for causal payloads and access tokens."""

from __future__ import annotations

from base64 import urlsafe_b64decode
from binascii import b2a_base64

_TO_URL_SAFE = bytes.maketrans(b"+/", b"-_")


def to_base64url(content: bytes) -> bytes:
    """Encode ``content``, and leave out the padding."""
    return b2a_base64(content).translate(_TO_URL_SAFE, b"=\n")


def from_base64url(text: bytes) -> bytes:
    """Decode a text whose padding was left out."""
    return urlsafe_b64decode(text + b"=" * (-len(text) % 4))
