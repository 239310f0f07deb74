"""
Keeps listings such as ``SCAN`` fast while many expired values wait for compaction.

An expired value stays in the store until all members have it, because it must still win
against an older write that a member may bring.  While one member is away, millions can
pile up.  Say ``k1`` to ``k399`` have expired, and only ``z`` is left.  A listing would
read all those rows to return ``z``.  A condition on the expiry in the query does not
help: SQLite would still visit each row.

The index of keys has the tombstones apart, so that a listing can jump over them
(``liveness.py``).  To hide a row is to move it among them.  The listing then takes as
many steps with 399 expired keys as with 4.  The version itself is unchanged: reads by
key or expiry find it, and peers get it.

Hiding can be undone.  If ``a`` is hidden at time 20, when it expires, and the clock is
set back to 19, listings show ``a`` again, and ``hide_until`` moves its row back.

In each gossip round, ``eviction/evictor.py`` has the store hide the values that expired
a minute ago, or a second ago while compaction is blocked.  ``CommitWriter`` then calls
``hide_until`` between commits, and ``hide_expired_rows`` for rows that arrive expired.

Invariant: only rows up to ``hidden_until``, an entry of the TTL index, are hidden.
That bound is stored in the transaction that changes the rows.  Internal keys, such as
the rows of lists and streams, are never hidden.  Neither is a value that a merge may
bring back (``_may_outlive``).

The examples are ``test_steps_do_not_grow`` and ``test_clock_is_set_back`` in
``storage/sqlite/test_hiding.py``.  Listings:
``docs/internals/protocol/requests.md``.

Rules: R24, lists; R32, join; R42, sequences and rows; R46, absent members.
"""

from __future__ import annotations

import apsw
import msgspec

from twisted_kvs.core.crdt.contents import ONLY, has_field_ttls, kind_of
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.keys.rows import is_internal
from twisted_kvs.core.values import EMPTIED, merges
from twisted_kvs.storage.api import END, Cursor, Expiry
from twisted_kvs.storage.sqlite.tables.columns import (
    DOT,
    EXPIRES,
    KEY,
    VALUE,
    AllColumns,
)
from twisted_kvs.storage.sqlite.tables.liveness import IS_DEAD, IS_HIDDEN, IS_LIVE
from twisted_kvs.storage.sqlite.tables.memtable import select_stored
from twisted_kvs.storage.sqlite.tables.pieces import IS_CRDT
from twisted_kvs.storage.sqlite.tables.record import read_meta, store_meta
from twisted_kvs.storage.sqlite.tables.replaced import NOT_REPLACED

from .lookups import EXPIRED, EXPIRING, json_list

SLICE_ROWS, SLICE_BYTES = 200, 2 * 2**20
"""Limits for the values of one transaction; commits wait for it."""
_IS_PASSED = "(expires != 0 AND (expires, dot) <= (?2, ?3))"
_UNEXPIRED_SIBLINGS = select_stored(
    "1", f"{IS_LIVE} AND key = own.key AND NOT {_IS_PASSED}"
)
# The siblings of a key are hidden together.  Else the key would have to enter the
# ``SiblingFilter``, which a listing that is just beginning could miss.
_TO_HIDE = f"{IS_LIVE} AND NOT EXISTS ({_UNEXPIRED_SIBLINGS})"
_TO_SHOW = f"{IS_DEAD} = 1 AND {IS_HIDDEN} AND NOT {_IS_PASSED}"
_FLIP = (
    "UPDATE version AS own SET key_hash = ~key_hash"  # noqa: S608  # constant
    f" WHERE key IN (SELECT value FROM json_each(?1)) AND {NOT_REPLACED} AND %s"
)
# One row of JSON, because SQLite releases the GIL for each row.
_AS_JSON = """WITH found (expires, dot, key, size) AS (%s)
SELECT json_group_array(json_array(expires, dot, key, size)) FROM found"""
_CRDTS = (
    "SELECT json_group_array(json_array(key, content)) FROM ("  # noqa: S608  # constant
    + select_stored(
        "key, CASE typeof(value) WHEN 'blob' THEN hex(value) END AS content",
        f"{IS_LIVE} AND key IN (SELECT value FROM json_each(?1)) AND {IS_CRDT}",  # noqa: S608  # constant
    )
    + ")"
)
"""The query for the CRDTs of some keys; NULL stands for a value in pieces."""
_decode_rows = msgspec.json.Decoder(list[tuple[int, int, str, int]]).decode
_decode_crdts = msgspec.json.Decoder(list[tuple[str, str | None]]).decode


def read_hidden_until(connection: apsw.Connection) -> Expiry:
    """Return the entry of the TTL index up to which rows are hidden."""
    if stored := read_meta(connection, "hidden"):
        try:
            return msgspec.msgpack.decode(stored, type=Expiry)
        except msgspec.MsgspecError as error:
            raise apsw.CorruptError("the record of hidden values is invalid") from error
    return Expiry(EMPTIED, END)


def has_rows_to_hide(
    connection: apsw.Connection, hidden_until: Expiry, upto_us: int
) -> bool:
    """Whether a value after ``hidden_until`` has expired by ``upto_us``."""
    return hidden_until.expires <= upto_us and bool(
        list(connection.execute(f"{EXPIRED} LIMIT 1", (*hidden_until, upto_us)))
    )


def hide_until(
    connection: apsw.Connection, hidden_until: Expiry, goal: Expiry
) -> tuple[Expiry, list[str]]:
    """
    Move ``hidden_until`` one slice towards a goal, also back, in this transaction.

    :returns: its new value, and the keys that it has passed.
    """
    if is_back := goal < hidden_until:
        query, bounds = (
            EXPIRING,
            (hidden_until.expires, min(hidden_until.dot + 1, END), SLICE_ROWS),
        )
    else:
        query, bounds = f"{EXPIRED} LIMIT {SLICE_ROWS}", (*hidden_until, goal.expires)
    [(encoded,)] = connection.execute(_AS_JSON % query, bounds)
    rows = sorted(_decode_rows(encoded), reverse=is_back)
    keys, size, reached = [], 0, goal
    for count, (expires, dot, key, length) in enumerate(rows, 1):
        if is_back and expires <= goal.expires:
            break
        if not is_internal(key):
            keys.append(key)
        if (size := size + length) >= SLICE_BYTES or count == SLICE_ROWS:
            reached = Expiry(expires, Cursor(dot - 1 if is_back else dot))
            break
    if not is_back:
        [(encoded,)] = connection.execute(_CRDTS, (json_list(keys),))
        still_shown = {
            key
            for key, value in _decode_crdts(encoded)
            if value is None or _may_outlive(bytes.fromhex(value))
        }
        keys = [key for key in keys if key not in still_shown]
    flip = _FLIP % (_TO_SHOW if is_back else _TO_HIDE)
    connection.execute(flip, (json_list(keys), *reached))
    store_meta(connection, "hidden", msgspec.msgpack.encode(reached))
    return reached, keys


def hide_expired_rows(rows: list[AllColumns], hidden_until: Expiry) -> list[AllColumns]:
    """Return new rows, after hiding those that expire by ``hidden_until``."""
    return [
        (*row[:8], ~row[8])  # Complement the hash of the key.
        if row[EXPIRES] > EMPTIED
        and (row[EXPIRES], row[DOT]) <= hidden_until
        and not (is_internal(row[KEY]) or _may_outlive(row[VALUE]))
        else row
        for row in rows
    ]


def _may_outlive(value: bytes) -> bool:
    """
    Whether a merge may show a value although all its siblings have expired.

    A string with concurrent writes can lose its TTL if a sibling has deleted only the
    winning write.  The same can happen to a field of a hash.
    """
    if has_field_ttls(value):
        return True
    if not (merges(value) and kind_of(value).is_string):
        return False
    try:
        return len(State.of(value).cell(ONLY).entries) > 1
    except (ValueDamaged, msgspec.DecodeError):
        return True
