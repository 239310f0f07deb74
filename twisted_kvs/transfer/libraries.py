"""Reads the libraries of functions from a Redis, and compares them with a copy."""

from __future__ import annotations

import re
from collections.abc import Iterator

from twisted_kvs.core.formats.functions import Library

from .loads.migration import LeftOut
from .redis_connection import RedisSocket, Refusal, as_dict
from .stores import Store

_HAS_FUNCTIONS = re.compile(
    r"^redis_version:(?![0-6]\.)|^server_name:twisted-kvs", re.M
)
_NO_FUNCTIONS = re.compile("is not supported(?!: functions need)|unknown .*command")
"""Matches the refusals of servers that offer no functions, but not the refusal of a
cluster in a rolling update, which may have libraries."""


def read_libraries(redis: RedisSocket, info: str) -> Iterator[Library | LeftOut]:
    """Yield the libraries of a server, unless its ``INFO`` shows that it has none."""
    if "number_of_libraries:0" in info or not _HAS_FUNCTIONS.search(info):
        return
    [reply] = redis.pipeline([[b"FUNCTION", b"LIST", b"WITHCODE"]])
    if not isinstance(reply, list):
        why = reply.message if isinstance(reply, Refusal) else "its reply is no list"
        if "number_of_libraries" in info or not _NO_FUNCTIONS.search(why):
            yield LeftOut(
                "the functions", f"the server refuses FUNCTION LIST: {why}", 0
            )
        return
    for entry in map(as_dict, reply):
        functions = map(as_dict, entry[b"functions"])
        specs = [(x[b"name"], x[b"description"], x[b"flags"]) for x in functions]
        yield Library.of(entry[b"library_name"], entry[b"library_code"], specs)


def library_changes(
    source: Store, target: Store, database: int | None
) -> list[Library]:
    """
    Return the libraries that a target must load or delete to equal its source.

    A library to delete has no code.

    :param database: the only database that is copied.  The target then keeps its other
        libraries, since they may belong to other applications.
    """
    originals, existing = source.libraries(), target.libraries() or []
    if originals is None:
        return []  # ``Store.catch_up`` reports the refusal.
    obsolete = {library.name for library in existing} - {
        library.name for library in originals
    }
    deleted = [Library(name, None) for name in sorted(obsolete) if database is None]
    return deleted + [library for library in originals if library not in existing]
