"""
The internal keys of the store, which clients neither see nor name.

A *row* holds a part of a long value, whose own key is the *head* (R42).  A *receipt*
holds popped elements until their client has got them (R43).  Both are ordinary versions
for replication, and belong to the hash slot of their head.
"""

from __future__ import annotations

ROWS, RECEIPTS, AFTER_INTERNAL = "\x11", "\x12", "\x13"
"""The first character of the internal keys that hold parts of a long list or stream
(rows), that of the keys that hold popped elements until delivery (receipts), and a key
that sorts after both kinds."""
INTERNAL_VALUE = b"\2"
"""The first byte of the value of an internal key, which holds a part of a long list or
stream, or popped elements; MessagePack follows."""
ADDED_MAX = 64
"""The most characters by which an internal key, such as one for a part of a long list,
is longer than the client's key to which it belongs."""
_LENGTH_DIGITS, _TAG_DIGITS = 4, 32


def is_internal(key: str) -> bool:
    """
    Return whether a stored key is hidden from clients: it holds a part of a long list
    or stream (a row), or popped elements until their delivery (a receipt).
    """
    return ROWS <= key < AFTER_INTERNAL


def outside(first: str) -> str:
    """
    Return the key at which a client's key listing starts: ``first``, or, if that is an
    internal key that clients must not see, the first key after all internal ones.
    """
    return AFTER_INTERNAL if is_internal(first) else first


def rows_of(head: str) -> str:
    """
    Return the prefix of the internal keys (rows) that hold the parts of the long list
    or stream ``head``; no row of another key has it.
    """
    return f"{ROWS}{len(head):0{_LENGTH_DIGITS}x}{head}"


def receipt_key(head: str, tag: bytes) -> str:
    """
    Return the internal key (receipt) that holds the elements popped from the list
    ``head`` until their client has got them.  ``tag`` is the pop's timestamp and
    writer; later pops sort first.
    """
    return f"{RECEIPTS}{~int.from_bytes(tag) % 2**128:0{_TAG_DIGITS}x}{head}"


def head_of(key: str) -> str:
    """
    Return the client's key to which an internal key (a part of a long list or stream,
    or the record of a pop) belongs; any other key is returned as it is.
    """
    if key.startswith(ROWS):
        start = 1 + _LENGTH_DIGITS
        return key[start : start + int(key[1:start], 16)]
    return key[1 + _TAG_DIGITS :] if key.startswith(RECEIPTS) else key
