"""
Keeps the libraries of ``FUNCTION LOAD`` that both sides of a partition have loaded.

All libraries are the value of one internal key, the catalog.  In a partition, each side
writes its own version of that key::

    node 0    loads "left", and loads "gone" again
    node 1    loads "right", and later deletes "gone"

If the later version won, as for a string, ``FCALL left`` would fail after the heal.  A
union of the two versions is not enough either: it would bring ``gone`` back.

So the catalog is a CRDT.  It has a ``Record`` of the last change of each library, with
a timestamp, and a deletion is a record without code.  For each library the latest
record wins.  After the heal, all nodes have ``left`` and ``right``, and none has
``gone``.  Siblings, and the catalogs of several groups (shards), merge in any order.

``FCALL`` and ``FUNCTION`` call ``read_catalog``, which merges the siblings.
``FUNCTION LOAD`` and ``DELETE`` call ``change``.  ``groups/catalogs.py`` then sends the
records to the other groups, which run ``merge``.

The example is part of ``test_partition`` in ``resp/test_functions.py``.
All cases: ``docs/internals/protocol/redis-commands.md``.

Rule: R61, functions.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from itertools import chain
from typing import NamedTuple

import msgspec

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.replies import RedisError, Reply
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.core.formats.functions import FUNCTIONS_MAX, Library
from twisted_kvs.core.keys.rows import CATALOG

from .source import library_name

LIBRARIES_MAX, CATALOG_BYTES_MAX = 1000, 4 * 2**20
"""Limits for the catalog, which each change writes whole.  The catalog also remembers
up to ``LIBRARIES_MAX`` deleted libraries."""


class Record(NamedTuple):
    """The last change of a library."""

    stamp: int
    """
    The wall clock in microseconds.  It is raised above the timestamp of the library's
    previous change, so that a node with a slow clock can still replace the library.
    """
    library: Library


decode_records = msgspec.json.Decoder(list[Record]).decode
_decode_stored = msgspec.msgpack.Decoder(list[Record]).decode


class Catalog:
    """The merge of some records; do not modify it."""

    def __init__(self, records: Iterable[Record]) -> None:
        self.records: dict[str, Record] = {}
        for entry in sorted(records, key=_order):
            self.records.pop(entry.library.name, None)
            self.records[entry.library.name] = entry
        self.libraries = {x.name: x for _, x in self.records.values() if x.code}
        self.functions = {
            entry.name.lower().encode(): (library, entry)
            for library in self.libraries.values()
            for entry in library.functions
        }
        """The functions by name in lower case.  If concurrently loaded libraries use
        the same name, the later library wins."""

    def check_names(self, library: Library) -> None:
        """Raise an error if another library has one of a library's functions."""
        for one in library.functions:
            owner, _ = self.functions.get(one.name.lower().encode(), (library, one))
            if owner.name != library.name:
                raise RedisError(f"ERR Function {one.name} already exists")


def _order(record: Record) -> tuple[int, str, str]:
    return record.stamp, record.library.name, record.library.code or ""


@lru_cache(maxsize=2)  # The durable state, and the applied one.
def _decoded(*values: bytes) -> Catalog:
    return Catalog(chain(*[_decode_stored(value[1:]) for value in values]))


def read_catalog(keyspace: Keyspace) -> Catalog:
    """Return the catalog with the changes of this step."""
    return _decoded(*keyspace.rows.raw_values(CATALOG))


def change(keyspace: Keyspace, libraries: list[Library]) -> None:
    """Store libraries; a library without code is deleted."""
    catalog = read_catalog(keyspace)
    all_libraries = catalog.libraries | {one.name: one for one in libraries}
    size = len(msgspec.msgpack.encode(all_libraries))
    count = sum([len(one.functions) for one in all_libraries.values()])
    is_too_many = len(all_libraries) > LIBRARIES_MAX or count > FUNCTIONS_MAX
    if any(one.code for one in libraries) and (is_too_many or size > CATALOG_BYTES_MAX):
        raise TooLarge(
            f"the limits are {LIBRARIES_MAX} libraries, with {FUNCTIONS_MAX} functions "
            f"and {CATALOG_BYTES_MAX} bytes together"
        )
    stamps = [catalog.records.get(one.name, (0,))[0] + 1 for one in libraries]
    _merge(keyspace, map(Record, [max(x, keyspace.wall_us) for x in stamps], libraries))


def _merge(keyspace: Keyspace, records: Iterable[Record]) -> None:
    known = read_catalog(keyspace).records
    merged = Catalog([*known.values(), *records]).records
    deleted = [name for name, (_, library) in merged.items() if not library.code]
    for name in deleted[:-LIBRARIES_MAX]:
        del merged[name]
    if merged != known:
        keyspace.rows.put_non_row(CATALOG, list(merged.values()))


def records(keyspace: Keyspace, args: Args) -> Reply:
    """KVS.CATALOG: return all records, as JSON."""
    return msgspec.json.encode(list(read_catalog(keyspace).records.values()))


def merge(keyspace: Keyspace, args: Args) -> Reply:
    """KVS.MERGE: add the records of another group."""
    _merge(keyspace, decode_records(args.take()))
    return None


def import_(keyspace: Keyspace, args: Args) -> Reply:
    """
    KVS.IMPORT: store a library from a backup; with NX, only if it is new.

    The reply is 1 if the library was stored.
    """
    library = msgspec.json.decode(args.take(), type=Library)
    catalog, code = read_catalog(keyspace), library.raw(library.code)
    only_new = bool(args)
    if code and library_name(code).decode() != library.name:
        raise RedisError("ERR the first line of the code names another library")
    is_stored = not only_new if library.name in catalog.libraries else bool(code)
    if is_stored and only_new:
        catalog.check_names(library)
    change(keyspace, [library] * is_stored)
    return int(is_stored)
