"""
Lets a write replace a long value without loading it.

A replica was away while a client deleted 1,000 values of 2 MiB.  It now gets one small
delta with 1,000 tombstones.  To merge each, it looks up the version of its key, and
keeps that until the commit is durable, because reads still show it.  With their values
these versions would take 2 GB of memory, and seconds of one turn of the event loop.
Smaller commits are no remedy: a delta, like a ``DEL`` of many keys, is atomic.

A merge needs only to know which write came after which, and their timestamps.  So when
the writes since the last commit have loaded ``LOADED_BYTES_MAX``, further long values
stay on disk: their versions have an ``UnreadValue``.  Such siblings are called an
outline.  A read of such a key gets the value from the store, which keeps it until the
commit that removes it is published.

The store makes an ``UnreadValue`` in ``outline_rows``.  Only
``PendingSiblings.outline`` and a ``Commit`` hand them out.

``test_returning_member`` in ``tests/protocol/test_big_deletes.py`` plays the case with
40 values of 10 kB.  See ``docs/internals/protocol/replication.md``.

Rule: R64, bounded transactions.
"""

from __future__ import annotations

from itertools import pairwise

from .crdt.contents import has_field_ttls, has_rows
from .values import merges
from .versions import Antichain, Version

LONG_BYTES = 8192
"""A longer value may stay unread, and the store erases it after its commit."""
LOADED_BYTES_MAX = 16 * 2**20
"""How many bytes writes may load between two commits; that takes about 40 ms."""
KIND_BYTES = 2
"""The first bytes of a value tell its kind."""


class UnreadValue(bytes):
    """
    Stands for a long value.  It has the length and the kind of that value, but not its
    content: it equals only itself.
    """

    _length: int

    def __new__(cls, row: int, length: int, start: bytes = b"") -> UnreadValue:
        """
        :param row: identifies the version in its store.
        :param start: the first ``KIND_BYTES`` of the value.
        """
        kind = start if merges(start) else b""
        value = super().__new__(cls, b'%b"unread %d"' % (kind, row))
        value._length = length
        return value

    def __len__(self) -> int:
        return self._length


def may_stay_unread(start: bytes) -> bool:
    """
    Return whether a value with these first bytes may be replaced unread.

    A value may not if it has rows (parts under internal keys) or TTLs of fields.  The
    removal of its rows and the keyspace events must decode the old value.
    """
    return not (has_rows(start) or has_field_ttls(start))


def is_unread(version: Version) -> bool:
    """Return whether a version has an ``UnreadValue``."""
    return type(version.value) is UnreadValue


def has_long_value(siblings: Antichain) -> bool:
    """Return whether a sibling has a value that may stay unread."""
    for one in siblings:  # noqa: SIM110  # asked for each key; a generator takes longer
        if len(one.value or b"") > LONG_BYTES:
            return True
    return False


def needs_values(siblings: Antichain) -> bool:
    """
    Return whether it takes their values to tell which sibling wins.  A CRDT is joined
    with the others, and a freed value is matched by its checksum.
    """
    return may_be_renewed(siblings) or any(
        merges(one.value) or one.is_freed for one in siblings
    )


def may_be_equal(siblings: Antichain) -> bool:
    """Return whether an unread value has the length of another sibling's value."""
    lengths = [len(one.value or b"") for one in siblings]
    return any(
        is_unread(one) and lengths.count(length) > 1
        for one, length in zip(siblings, lengths, strict=True)
    )


def may_be_renewed(versions: Antichain) -> bool:
    """
    Return whether two versions of a key may be one write with two TTLs.  A change of
    the TTL keeps the value, and its timestamp within a microsecond.  A freed value
    keeps only the timestamp.
    """
    whole = {one.dot: one.ts for one in versions if one.value and not one.is_freed}
    times = sorted(whole.values())
    return any(later - earlier <= 1 for earlier, later in pairwise(times))
