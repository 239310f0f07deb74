"""
KEYS, SCAN, DBSIZE and RANDOMKEY inside a step: in a transaction or a script.

They see the writes of their step, and a long step locks all keys that they might find.
Outside of a step, ``resp/commands/listings.py`` lists the keys batch by batch.  That
module also keeps the cursors, so the commands here take and return stored keys instead.

Rules: R35, databases and other keys; R57, steps.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.meter import KEY_BYTES
from twisted_kvs.commands.replies import Reply
from twisted_kvs.core.keys.databases import beginnings, database_and_name, is_encoded
from twisted_kvs.core.keys.globs import fixed_bytes, matcher, needle

RANDOM_AMONG = 100
"""RANDOMKEY chooses among this many keys, and next time among the next ones."""
_EXAMINED_US, _MATCHED_US = 2, 25
_COMPARED_PER_KEY = 4000
"""This many comparisons of bytes count as one examined key.  At worst, each byte of a
key is compared with each byte of the pattern after its first star."""


def find(
    keyspace: Keyspace, database: int, pattern: bytes, after: str = ""
) -> Iterator[str]:
    """Yield, sorted, the stored keys that match a pattern and follow ``after``."""
    matches = matcher(pattern)
    tail_bytes = len(pattern.partition(b"*")[2])
    # Look for a literal part first, which is ten times faster than the pattern.  A
    # stored key contains that text unchanged.
    text = needle(pattern)

    def choose(keys: list[str]) -> list[str]:
        compared = sum(map(len, keys)) * tail_bytes // _COMPARED_PER_KEY
        keyspace.meter.charge_overhead(_EXAMINED_US * max(len(keys), compared))
        chosen = [k for k in keys if text in k and matches(database_and_name(k)[1])]
        keyspace.meter.charge_overhead(_MATCHED_US * len(chosen))
        return chosen

    _lock(keyspace, database, pattern)
    for prefix in beginnings(database, fixed_bytes(pattern)):
        if is_encoded(after) == is_encoded(prefix):
            yield from keyspace.keys(prefix, choose, after)
        elif not (after and is_encoded(prefix)):  # Encoded keys come first.
            yield from keyspace.keys(prefix, choose, "")


def _lock(keyspace: Keyspace, database: int, pattern: bytes) -> None:
    matches = matcher(pattern)

    def is_match(key: str) -> bool:
        number, name = database_and_name(key)
        return number == database and bool(matches(name))

    prefixes = beginnings(database, fixed_bytes(pattern))
    keyspace.lock_pattern((database, pattern), is_match, prefixes)


def names(
    keyspace: Keyspace, found: Iterable[str], types: Iterable[bytes] = ()
) -> list[Reply]:
    """Return the names of stored keys; with a TYPE of SCAN, only those of that type."""
    wanted = {one.decode("latin-1").lower() for one in types}
    listed: list[Reply] = []
    for key in keyspace.meter.each(found):
        if not wanted or ((kind := keyspace.kind(key)) and kind.type in wanted):
            keyspace.meter.hold(KEY_BYTES + len(key))
            listed.append(database_and_name(key)[1])
    return listed


def keys(keyspace: Keyspace, args: Args) -> Reply:
    """KEYS: return all keys that match a pattern."""
    return names(keyspace, find(keyspace, args.database, args.take()))


def scan(keyspace: Keyspace, args: Args) -> Reply:
    """
    KVS.SCAN after count pattern [type]: return the stored key after which the next page
    begins, empty at the end, and the names on this page.
    """
    after, count, pattern = args.take().decode(), args.integer(), args.take()
    page, last = _page(find(keyspace, args.database, pattern, after), count)
    return [last, names(keyspace, page, args.rest())]


def randomkey(keyspace: Keyspace, args: Args) -> Reply:
    """
    KVS.RANDOMKEY after: return the stored key after which the next call begins, and a
    random name or nil.
    """
    for after in dict.fromkeys([args.take().decode(), ""]):
        page, last = _page(find(keyspace, args.database, b"*", after), RANDOM_AMONG)
        if page:
            return [last, database_and_name(keyspace.rng.choice(page))[1]]
    return [b"", None]


def _page(found: Iterator[str], count: int) -> tuple[list[str], bytes]:
    page = list(islice(found, count))
    return page, b"" if next(found, None) is None else page[-1].encode()


def dbsize(keyspace: Keyspace, args: Args) -> Reply:
    """DBSIZE: return the number of keys; list them only if the store has no count."""
    _lock(keyspace, args.database, b"*")
    if (count := keyspace.count(args.database)) is not None:
        return count
    return sum(1 for _ in find(keyspace, args.database, b"*"))
