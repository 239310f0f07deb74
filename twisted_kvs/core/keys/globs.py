"""
The glob patterns of KEYS, SCAN, CONFIG GET and PSUBSCRIBE, as Redis reads them.

Invariant: the time of a match is at most proportional to the length of the text times
the length of the pattern.  A part between two stars is matched at its first occurrence,
without backtracking.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TypeAlias

from twisted_kvs.core.errors import TooLarge

PATTERN_BYTES_MAX = 1024
_PART = re.compile(rb"\[(\^?)((?:\\.|[^]]-.|[^]])*+)\]?|\*+|\\?.", re.DOTALL)
"""One part of a glob pattern: a character class, a run of stars, or a character."""
_CLASS_MEMBER = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)
_LITERAL_PREFIX = re.compile(rb"(?:\\.|[^*?\[])*", re.DOTALL)

Matcher: TypeAlias = Callable[[bytes], object]


def matcher(pattern: bytes) -> Matcher:
    """
    Compile a glob pattern to a function that says whether a text matches.

    :raises TooLarge: if the pattern is too long.
    """
    return re.compile(expression(pattern), re.DOTALL).fullmatch


def expression(pattern: bytes) -> bytes:
    """Translate a glob pattern to a regular expression, for ``re.DOTALL``."""
    check_length(len(pattern))
    between_stars = [b""]
    for part in _PART.finditer(pattern):
        if part[0].startswith(b"*"):
            between_stars.append(b"")
        elif part[2] is not None:
            between_stars[-1] += _character_class(part[2], negated=bool(part[1]))
        else:
            between_stars[-1] += b"." if part[0] == b"?" else re.escape(part[0][-1:])
    regex, *after_stars = between_stars
    if after_stars:
        regex += b"".join([b"(?>.*?%b)" % one for one in after_stars[:-1]])
        regex += b".*" + after_stars[-1]
    return regex


def check_length(length: int) -> None:
    """Raise ``TooLarge`` if the length of glob patterns exceeds the limit."""
    if length > PATTERN_BYTES_MAX:
        raise TooLarge(f"the limit for patterns is {PATTERN_BYTES_MAX} bytes")


def _character_class(inside: bytes, *, negated: bool) -> bytes:
    ranges = b""
    for member in _CLASS_MEMBER.findall(inside):
        ends = b"".join(member)
        ranges += rb"\x%02x-\x%02x" % (min(ends), max(ends))
    if not ranges:
        return b"." if negated else b"(?!)"
    return b"[^%b]" % ranges if negated else b"[%b]" % ranges


def fixed_bytes(pattern: bytes) -> bytes:
    """Return the literal prefix of a glob pattern: the bytes before any wildcard."""
    match = _LITERAL_PREFIX.match(pattern)
    assert match is not None
    return re.sub(rb"(?s)\\(.)", rb"\1", match[0])


def needle(pattern: bytes) -> str:
    """Return the longest printable ASCII text that each match of a pattern contains."""
    parts = [part[0] for part in _PART.finditer(pattern)]
    fixed = b"".join([b"\0" if one[0] in b"*?[" else one[-1:] for one in parts])
    runs: list[bytes] = re.split(rb"[^ -~]", fixed)
    return max(runs, key=len).decode()


def literal(text: str) -> bytes:
    """Escape a text, so that as a glob pattern it matches only itself."""
    return re.sub(rb"[*?\[\\]", rb"\\\g<0>", text.encode())
