"""
JSON whose numbers stay as they were written.

Python would print 1e400 as Infinity, and 12345678901234567890.5 with fewer digits.
"""

from __future__ import annotations

import re
from json import JSONEncoder

from twisted_kvs.client import Value

_encode = JSONEncoder(ensure_ascii=False).encode
_INTEGER = re.compile("0|-?[1-9][0-9]{0,18}")
"""Matches all integers of Redis, which have 64 bits; ``int`` would print -0 as 0."""


class Number(float):
    """A JSON number that remembers its text, which ``float`` would print otherwise."""

    text: str


def parse_number(text: str) -> float:
    """Parse a JSON number so that ``to_json`` prints the same text again."""
    if _INTEGER.fullmatch(text):
        return int(text)
    number = Number(text)
    if repr(number) == text:
        return float(number)
    number.text = text
    return number


def to_json(value: Value) -> str:
    """Format a value as JSON, with each parsed number exactly as it was written."""
    if isinstance(value, Number):
        return value.text
    if isinstance(value, dict):
        members = (f"{_encode(name)}: {to_json(one)}" for name, one in value.items())
        return f"{{{', '.join(members)}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(to_json, value))}]"
    return _encode(value)
