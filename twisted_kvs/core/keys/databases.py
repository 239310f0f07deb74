"""
How keys of Redis databases 1 to 15, and binary key names, are stored.

A name in database 0 that is a valid HTTP key is stored as it is.  Any other name is
stored as an encoded key: a control character for its database, and a character for each
byte of its name.  No key of HTTP has a control character, so nothing collides, and all
encoded keys sort before the ordinary ones.

Rule: R35, databases and other keys.
"""

from __future__ import annotations

import re

DATABASES = 16
NAME_BYTES_MAX = 4096
STORED_KEY_MAX = 1 + NAME_BYTES_MAX
"""Limit for the characters of a stored key, including the one for its database."""
BEFORE_ENCODED, FIRST_PLAIN = "\0", " "
"""Encoded keys sort between these two, ordinary keys from ``FIRST_PLAIN`` on."""
CONTROL = re.compile("[\x00-\x1f\x7f-\x9f]")
"""All control characters: Unicode's category Cc."""
_NUL = "\u0100"
"""Replaces the byte 0 in a stored key, because SQLite would end the text there."""


def is_encoded(key: str) -> bool:
    """Return whether a stored key or prefix is an encoded one."""
    return "" < key < FIRST_PLAIN


def encoded_key(database: int, name: bytes) -> str:
    """Return the encoded key of a name; a prefix of it gives a prefix of the key."""
    return chr(database or DATABASES) + name.decode("latin-1").replace("\0", _NUL)


def database_and_name(key: str) -> tuple[int, bytes]:
    """Decode a stored key into its Redis database number and key name."""
    if not is_encoded(key):
        return 0, key.encode()
    name = key[1:].replace(_NUL, "\0").encode("latin-1", "replace")
    return ord(key[0]) % DATABASES, name


def names_of(keys: list[str]) -> list[bytes]:
    """Return the Redis names of many stored keys."""
    return [
        key.encode() if key >= FIRST_PLAIN else database_and_name(key)[1]
        for key in keys
    ]


def text_of(name: bytes) -> str | None:
    """
    Return a Redis key name as text; None unless it is UTF-8 without control characters.
    """
    try:
        text = name.decode()
    except UnicodeDecodeError:
        return None
    return None if CONTROL.search(text) else text


def in_words(key: str) -> str:
    """
    Quote a stored key or prefix for an error message; if encoded, with its database.
    """
    if not is_encoded(key):
        return repr(key)
    database, name = database_and_name(key)
    quoted = repr(text_of(name) or name).removeprefix("b")
    return f"{quoted} in database {database}"


def beginnings(database: int, name_prefix: bytes) -> list[str]:
    """
    Return the stored prefixes to scan, in key order, for the Redis keys of ``database``
    whose names start with ``name_prefix``.
    """
    plain = name_prefix.decode(errors="ignore")
    encoded = encoded_key(database, name_prefix)
    return [encoded] if database or is_encoded(plain) else [encoded, plain]


def ranges_of(prefix: str) -> tuple[str, ...]:
    """
    Return the key ranges to scan for a stored prefix, as prefixes in key order.

    An encoded prefix stands for all names of its database that start with it.  In
    database 0 these lie in two ranges: encoded and ordinary keys.
    """
    database, name_prefix = database_and_name(prefix)
    plain = text_of(name_prefix) if is_encoded(prefix) and not database else None
    return (prefix,) if plain is None else (prefix, plain)


def in_all_databases(prefix: str) -> tuple[str, ...]:
    """
    Return the stored prefixes to scan, in key order, for the names that start with
    ``prefix`` in any database.  An empty or encoded prefix is treated as by
    ``ranges_of``.
    """
    if not prefix or is_encoded(prefix):
        return ranges_of(prefix)
    encoded = [encoded_key(number, prefix.encode()) for number in range(DATABASES)]
    return (*sorted(encoded), prefix)
