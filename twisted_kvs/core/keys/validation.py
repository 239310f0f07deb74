"""
Validation of key names, shared by the HTTP and the Redis port.

Rules: R28, lost writes; R35, databases and other keys.
"""

from __future__ import annotations

from functools import lru_cache

from twisted_kvs.core.errors import BadRequest, TooLarge

from .databases import CONTROL, NAME_BYTES_MAX, encoded_key

KEY_CODE_POINTS_MAX = 200

RESERVED = frozenset(
    {"get_node_details", "get_all_replicas", "update_view", "update-view"}
)
"""Names of HTTP routes that cannot be used as keys.  Add none: clients may have a value
under any other name."""
NO_KEY = "update_view"
"""A reserved name: a node that gives up lost writes creates a tombstone under this key,
where the tombstone replaces no client's value."""


def check_key(key: str) -> str:
    """
    Return a key if it is valid.

    :raises BadRequest: if it is empty or contains control characters.
    :raises TooLarge: if it has more than ``KEY_CODE_POINTS_MAX`` code points.
    """
    if not key:
        raise BadRequest("the key is empty; a key has at least one character")
    if not key.isprintable() and CONTROL.search(key):
        raise BadRequest("the key contains control characters, which are not allowed")
    if len(key) > KEY_CODE_POINTS_MAX:
        raise TooLarge(
            f"the key has {len(key)} characters; the limit is {KEY_CODE_POINTS_MAX}"
        )
    return key


# Cached: a command asks for its keys when it is accepted, and again when it runs.  The
# cache is large because a worker may wait on hundreds of queues.
@lru_cache(maxsize=1024)
def stored_key(database: int, name: bytes) -> str:
    """
    Return the key under which a Redis key name of a database is stored.

    :raises TooLarge: if it has more than ``NAME_BYTES_MAX`` bytes.
    """
    if len(name) > NAME_BYTES_MAX:
        raise TooLarge(f"the key has {len(name)} bytes; the limit is {NAME_BYTES_MAX}")
    if not database:
        try:
            return check_not_reserved(check_key(name.decode()))
        except (UnicodeDecodeError, BadRequest, TooLarge):
            pass
    return encoded_key(database, name)


def check_not_reserved(key: str) -> str:
    """Return a key; raise ``BadRequest`` if it is a reserved name."""
    if key in RESERVED:
        raise BadRequest(f"{key} is a reserved name, not a key")
    return key
