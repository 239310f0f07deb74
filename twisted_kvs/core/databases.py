"""
The stored keys for what only Redis clients can name: other databases, any bytes (R35).

Such a *marked* key is a control character for its database, and a character for each
byte of its name.  No key of HTTP has a control character, so nothing collides, and all
marked keys sort before the others.
"""

from __future__ import annotations

import re

DATABASES = 16
NAME_BYTES_MAX = 4096
STORED_KEY_MAX = 1 + NAME_BYTES_MAX
"""Characters of any stored key."""
BEFORE_MARKED, FIRST_PLAIN = "\0", " "
"""Sort before all marked keys, and before no plain one but after all marked ones."""
CONTROL = re.compile("[\x00-\x1f\x7f-\x9f]")
"""All control characters: Unicode's category Cc."""
_NUL = "\u0100"
"""Stands for the byte 0, at which SQLite would end a text."""


def is_marked(key: str) -> bool:
    """Return whether a stored key, or its beginning, is a marked one."""
    return "" < key < FIRST_PLAIN


def marked_key(database: int, name: bytes) -> str:
    """Return the marked key for a name; for its beginning, the beginning of that."""
    return chr(database or DATABASES) + name.decode("latin-1").replace("\0", _NUL)


def database_and_name(key: str) -> tuple[int, bytes]:
    """Return how Redis clients know any stored key."""
    if not is_marked(key):
        return 0, key.encode()
    name = key[1:].replace(_NUL, "\0").encode("latin-1", "replace")
    return ord(key[0]) % DATABASES, name


def text_of(name: bytes) -> str | None:
    """Return a name as text; None unless it is UTF-8 without control characters."""
    try:
        text = name.decode()
    except UnicodeDecodeError:
        return None
    return None if CONTROL.search(text) else text


def in_words(key: str) -> str:
    """Return how a message names any stored key, or its beginning."""
    if not is_marked(key):
        return repr(key)
    database, name = database_and_name(key)
    quoted = repr(text_of(name) or name).removeprefix("b")
    return f"{quoted} in database {database}"


def beginnings(database: int, begins: bytes) -> list[str]:
    """Return how the stored keys begin whose names begin so, in their order."""
    plain = begins.decode(errors="ignore")
    marked = marked_key(database, begins)
    return [marked] if database or is_marked(plain) else [marked, plain]


def ranges_of(prefix: str) -> tuple[str, ...]:
    """Return the same for a stored prefix; a marked one has all of its database."""
    database, begins = database_and_name(prefix)
    plain = text_of(begins) if is_marked(prefix) and not database else None
    return (prefix,) if plain is None else (prefix, plain)


def in_all_databases(prefix: str) -> tuple[str, ...]:
    """Return the same for a prefix of plain keys, in any database."""
    if not prefix or is_marked(prefix):
        return ranges_of(prefix)
    marked = [marked_key(number, prefix.encode()) for number in range(DATABASES)]
    return (*sorted(marked), prefix)
