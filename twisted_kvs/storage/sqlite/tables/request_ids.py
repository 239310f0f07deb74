"""
The records of requests with an ``Idempotency-Key``, kept for a restart.

Only a start reads them.  So they need no index, and lie in rows of the table ``meta``:
one row for all commits that a transaction stores.  The name of a row has the time of
its last commit, so that a range of names covers the outdated ones.

Rule: R22, repeated requests.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import apsw
import msgspec

from twisted_kvs.core.replica.state import StoredRequests

from .record import store_meta

_FIRST, _END = "requests ", "requests!"
"""The names of all rows lie between these two."""
_decode = msgspec.msgpack.Decoder(list[StoredRequests]).decode


def store_requests(
    connection: apsw.Connection, commits: Sequence[StoredRequests], serial: int
) -> int:
    """
    Store the records of some commits and delete the outdated ones, in the current
    transaction.

    :param serial: that of the last commit; it makes the row's name unique.
    :returns: the bytes written.
    """
    if not commits:
        return 0
    added = [one for one in commits if one.packed]
    packed = msgspec.msgpack.encode(added)
    if added:
        store_meta(connection, f"{_FIRST}{added[-1].wall_us:020} {serial}", packed)
    kept_from_us = commits[-1].kept_from_us
    end = _END if kept_from_us is None else f"{_FIRST}{kept_from_us:020}"
    connection.execute("DELETE FROM meta WHERE name > ? AND name < ?", (_FIRST, end))
    return len(packed)


def read_requests(connection: apsw.Connection) -> list[StoredRequests]:
    """Return the stored records, the oldest first; a damaged row is left out."""
    query = "SELECT value FROM meta WHERE name > ? AND name < ? ORDER BY name"
    stored: list[StoredRequests] = []
    for (packed,) in connection.execute(query, (_FIRST, _END)):
        with suppress(msgspec.DecodeError):
            stored += _decode(packed)
    return stored
