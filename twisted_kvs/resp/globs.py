"""Patterns of KEYS, SCAN, CONFIG GET and PSUBSCRIBE."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache

from twisted_kvs.commands.replies import RedisError

PATTERN_BYTES_MAX = 1024
STARS_MAX = 8
"""Each further star multiplies the time that a long key takes."""


@lru_cache(maxsize=1000)
def matcher(pattern: bytes) -> Callable[[bytes], object]:
    """
    Return a function that says whether a text matches.

    :raises RedisError: if the pattern is too long.
    """
    parts: list[bytes] = []
    stars, at = 0, 0
    while at < len(pattern):
        char = pattern[at : at + 1]
        at += 1
        if char == b"*":
            if not parts or parts[-1] != b".*":
                parts.append(b".*")
                stars += 1
        elif char == b"?":
            parts.append(b".")
        elif char == b"[":
            end = pattern.find(b"]", at + 1)
            end = len(pattern) if end < 0 else end
            parts.append(_choice(pattern[at:end]))
            at = end + 1
        else:
            if char == b"\\" and at < len(pattern):
                char = pattern[at : at + 1]
                at += 1
            parts.append(re.escape(char))
    if len(pattern) > PATTERN_BYTES_MAX or stars > STARS_MAX:
        raise RedisError(
            f"ERR the pattern is too long; the limits are {PATTERN_BYTES_MAX} bytes "
            f"and {STARS_MAX} stars"
        )
    try:
        return re.compile(b"".join(parts), re.DOTALL).fullmatch
    except re.error:
        raise RedisError("ERR the pattern has an invalid range") from None


def _choice(inside: bytes) -> bytes:
    negated = inside.startswith(b"^")
    body = re.sub(rb"([\\\[\]^&~|])", rb"\\\1", inside[negated:])
    return b"[%b%b]" % (b"^" if negated else b"", body) if body else b"(?!)"


def fixed_beginning(pattern: bytes) -> str:
    """Return what every text begins with that matches."""
    found = re.match(rb"[^*?\[\\]*", pattern)
    return found.group().decode(errors="ignore") if found else ""
