r"""
Escapes in key names for ``kvs --db``, where ``\xHH`` stands for any byte.

Invariant: ``unescape`` reverses ``escape``.  Other backslashes are ordinary characters,
since the keys of PHP programs have many.
"""

from __future__ import annotations

import os
import re

from twisted_kvs.client import Client, Value
from twisted_kvs.client.results import encode_key

_ESCAPE = re.compile(rb"\\x([0-9A-Fa-f]{2})")
_TO_ESCAPE = re.compile(r"[\x00-\x1f\x7f-\x9f\udc80-\udcff]|\\(?=x[0-9A-Fa-f]{2})")


def unescape(text: str) -> str:
    r"""Decode the ``\xHH`` escapes in a key name from the command line."""
    raw = _ESCAPE.sub(lambda one: bytes([int(one[1], 16)]), os.fsencode(text))
    return raw.decode(errors="surrogateescape")


def escape(client: Client, name: str) -> str:
    r"""Return a name for printing; with ``--db``, unprintable bytes become ``\xHH``."""
    if client.db is None:
        return name
    return _TO_ESCAPE.sub(lambda m: "".join(f"\\x{b:02x}" for b in _raw(m[0])), name)


def for_url(client: Client, name: str) -> str | bytes:
    """Return a key name for a URL's path or query: bytes with ``--db``, else text."""
    return name if client.db is None else _raw(name)


def name_fields(client: Client, name: str) -> dict[str, Value]:
    """Return the JSON fields of a key: its name and, with ``--db``, its database."""
    return encode_key(for_url(client, name), client.db)


def _raw(name: str) -> bytes:
    return name.encode(errors="surrogateescape")
