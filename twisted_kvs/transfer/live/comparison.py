"""
Compares keys in two stores, and returns the commands that make them equal.

Such a command is called a repair, and runs in the target.  Small values are compared
many at a time, and replaced whole.  A large value is compared alone, one part at a
time, and only its differences are written.

Invariant: the repairs are right if the source's key has not changed meanwhile.  If the
key has changed, the source reports it again, and the next comparison starts from
whatever the target has then.  So nothing is remembered between two comparisons.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, NamedTuple, TypeAlias, cast

from twisted_kvs.commands.collection_chunks import CollectionChunk
from twisted_kvs.commands.families.expiry import EXPIRES_MAX_US
from twisted_kvs.core.crdt.contents import Items, ValueKind
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.core.keys.databases import DATABASES
from twisted_kvs.core.values import VALUE_BYTES_MAX
from twisted_kvs.transfer.redis.collections import (
    SourceCollection,
    expiry_query,
    items_of,
    with_expiries,
)
from twisted_kvs.transfer.redis.source import TYPES
from twisted_kvs.transfer.redis_connection import Refusal, Words
from twisted_kvs.transfer.stores import Key, Store

from .key_reader import KeyChanged, KeyReader, KeyRefused, Repairs, checked
from .list_repairs import list_pages, list_repairs
from .stream_repairs import (
    group_repairs,
    group_state,
    last_id,
    stream_repairs,
    stream_state,
)

BATCH_KEYS = 500
SMALL_ITEMS, SMALL_BYTES = 200, 32 * 1024
"""The limits of a small collection or list, and of a small string."""
TTL_TOLERANCE_MS = 1000
"""If an expiry time was computed from a TTL, it may be off by this much."""
COOLDOWN_FACTOR, COOLDOWN_MAX_S = 9, 50.0
"""A large value is not compared again for this multiple of the duration of its last
comparison, up to this limit."""
SLICE_S = 0.25
"""After this much time on large values, small values are compared again."""
_NONE, _STREAM = b"none", b"stream"
_NO_FIELD_TTLS = "its fields have TTLs, which need Redis 7.4 or Valkey 9"
_HYPERLOGLOGS = b"HYLL\0\0\0\0", b"HYLL\1\0\0\0"
_ITEM_COMMANDS = {
    ValueKind.HASH: (b"HMGET", b"HDEL"),
    ValueKind.SET: (b"SMISMEMBER", b"SREM"),
    ValueKind.ZSET: (b"ZMSCORE", b"ZREM"),
}
"""The commands that look up and remove items."""


class Large(NamedTuple):
    """The verdict that a value is large, so ``Comparison.large`` must compare it."""

    is_stream: bool = False
    only_groups: bool = False
    """Whether only the consumer groups of the stream need a comparison."""


Verdict: TypeAlias = list[Words] | Large | KeyChanged | KeyRefused
"""The result for one key.  For a small value it lists the repairs, if any."""


class _Metadata(NamedTuple):
    type: bytes
    expires_ms: int
    """When the key expires, in milliseconds since the epoch; 0: never."""


class Fingerprint(NamedTuple):
    """A digest of a key's state in the source, to detect a change."""

    meta: _Metadata
    content: object


def cooldown_s(duration_s: float) -> float:
    """Return how long a large value waits after a comparison that took this long."""
    return min(COOLDOWN_FACTOR * duration_s, COOLDOWN_MAX_S)


def groups_hash(store: Store, key: Key, poll: Callable[[], None]) -> int:
    """Hash the consumer groups of a stream, without idle times; 0 if unreadable."""
    total = 0
    try:
        for part in group_state(KeyReader(store, key)):
            # Hash twice: sums of tuple hashes often collide if tuples swap a member.
            total += hash(str(hash(part)))
            poll()
    except (KeyChanged, KeyRefused):
        return 0
    return total


class Comparison:
    """Compares the keys of a source with those of a target."""

    def __init__(
        self, source: Store, target: Store, *, may_use_ttls: bool = False
    ) -> None:
        """:param may_use_ttls: whether the target's expiry times may come from TTLs."""
        self.source, self.target = source, target
        is_exact = source.has_exact_expiry and target.has_exact_expiry
        self._tolerance_ms = 0 if is_exact and not may_use_ttls else TTL_TOLERANCE_MS

    def small(self, keys: Sequence[Key]) -> dict[Key, Verdict]:
        """
        Compare up to ``BATCH_KEYS`` keys at once.  A large value is not compared: it
        gets the verdict ``Large``.
        """
        verdicts: dict[Key, Verdict] = {}
        for db in sorted({db for db, _ in keys}):
            names = list(dict.fromkeys(name for one, name in keys if one == db))
            verdicts |= {(db, name): x for name, x in self._small(db, names).items()}
        return verdicts

    def _small(self, db: int, names: list[bytes]) -> dict[bytes, Verdict]:
        verdicts: dict[bytes, Verdict] = {}
        new = _read_metadata(self.source, db, names)
        old = _read_metadata(self.target, db, names)
        metas: dict[bytes, _Metadata] = {}
        for name in names:
            try:
                if checked(new[name]).type == _NONE:
                    is_readable = isinstance(old[name], _Metadata)
                    exists = is_readable and old[name].type != _NONE
                    verdicts[name] = [[b"DEL", name]] if exists else []
                    continue
                checked(old[name])
                metas[name] = _check_type(new[name])
            except (KeyChanged, KeyRefused) as error:
                verdicts[name] = error
        measures = {n: [TYPES[x.type].measure, n] for n, x in metas.items()}
        for name, length in _ask_each(self.source, db, measures).items():
            kind = metas[name].type
            limit = SMALL_BYTES if kind == b"string" else SMALL_ITEMS
            if kind == _STREAM or not isinstance(length, int) or length > limit:
                verdicts[name] = Large(kind == _STREAM)
                del metas[name]
        return verdicts | self._values(db, metas, old)

    def _values(
        self, db: int, metas: Mapping[bytes, _Metadata], old: Mapping[bytes, _Metadata]
    ) -> dict[bytes, Verdict]:
        reads = {name: _read(name, meta.type) for name, meta in metas.items()}
        comparable_reads = {
            n: x for n, x in reads.items() if self._same_metadata(metas[n], old[n])
        }
        copies = _contents(self.target, db, comparable_reads, metas)
        verdicts: dict[bytes, Verdict] = {}
        for name, content in _contents(self.source, db, reads, metas).items():
            if isinstance(content, Refusal | TooLarge):
                verdicts[name] = Large()
            elif _same(copies.get(name), content):
                verdicts[name] = [] if content is not None else KeyChanged()
            elif _cannot_store(self.target, content):
                verdicts[name] = KeyRefused(_NO_FIELD_TTLS)
            else:
                # Replace value and TTL together: the old value may expire at any
                # moment.
                verdicts[name] = _replacement(name, metas[name], content)
        return verdicts

    def _same_metadata(self, new: _Metadata, old: _Metadata) -> bool:
        is_near = abs(new.expires_ms - old.expires_ms) <= self._tolerance_ms
        return new.type == old.type and is_near

    def large(self, key: Key) -> Repairs:
        """
        Yield the repairs of a value of any size.

        :raises KeyChanged, KeyRefused: if the key changes meanwhile, or cannot be
            copied.
        """
        source, target = KeyReader(self.source, key), KeyReader(self.target, key)
        name, new = source.name, _metadata_of(source)
        if new.type == _NONE:
            raise KeyChanged
        kind = TYPES[_check_type(new).type].kind
        old = _metadata_of(target)
        if kind is ValueKind.STRING:
            if (size := source.ask(b"STRLEN", name)) > VALUE_BYTES_MAX:
                why = f"the value has {size} bytes; the limit is {VALUE_BYTES_MAX}"
                raise KeyRefused(why)
            text = source.ask(b"GET", name)
            if not self._same_metadata(new, old) or target.ask(b"GET", name) != text:
                yield _replacement(name, new, text)
            return
        if old.type != _NONE and not self._same_metadata(new, old):
            # Set the TTL first, so that the old TTL cannot end while items are written.
            yield [_expire(name, new) if old.type == new.type else [b"DEL", name]]
        if kind is ValueKind.LIST:
            yield from list_repairs(source, target)
        elif kind is ValueKind.STREAM:
            yield from stream_repairs(source, target)
        else:
            yield from _collection_repairs(source, target, new.type)
        if not self._same_metadata(new, _metadata_of(target)):
            yield [_expire(name, new)]

    def groups(self, key: Key) -> Repairs:
        """Yield the repairs of the consumer groups of a stream, as ``large`` does."""
        source, target = KeyReader(self.source, key), KeyReader(self.target, key)
        if last_id(source) != last_id(target):
            # Compare the whole stream: Redis does not report the key of an XSETID.
            raise KeyChanged
        if not (yield from group_repairs(source, target)):
            raise KeyChanged

    def difference(self, key: Key, verdict: Verdict, poll: Callable[[], None]) -> str:
        """
        Return how a key differs; empty if it is equal.  Nothing is written.

        :param poll: called between the parts of a large value.
        """
        if verdict == [[b"DEL", key[1]]]:
            return "only the copy has it"
        try:
            if isinstance(verdict, Exception):
                raise verdict
            if isinstance(verdict, list) and verdict:
                raise KeyChanged
            if isinstance(verdict, Large):
                compare = self.groups if verdict.only_groups else self.large
                for commands in compare(key):
                    if commands:
                        raise KeyChanged
                    poll()
        except KeyRefused as error:
            return str(error)
        except KeyChanged:
            return "the copy lacks it, or has another value or TTL"
        return ""

    def fingerprint(self, key: Key, poll: Callable[[], None]) -> Fingerprint:
        """Read and hash a whole key of the source; call ``poll`` between its parts."""
        meta, total, last = _Metadata(_NONE, 0), 0, None
        try:
            meta = _check_type(_metadata_of(source := KeyReader(self.source, key)))
            for last in _state(source, TYPES[meta.type].kind):
                total += hash(last)
                poll()
        except (KeyChanged, KeyRefused) as error:
            return Fingerprint(meta, str(error))
        return Fingerprint(meta, (total, last if meta.type == _STREAM else None))

    def has_changed(self, new: Fingerprint, old: Fingerprint) -> bool:
        """Whether two fingerprints of a key stand for different states."""
        return new.content != old.content or not self._same_metadata(new.meta, old.meta)


class KeyScan:
    """Scans the keys that only the target has, then all keys of the source."""

    def __init__(self, comparison: Comparison, database: int | None) -> None:
        """:param database: the only database to scan; None scans all."""
        self._source = comparison.source
        numbers = range(DATABASES) if database is None else [database]
        stores = comparison.target, comparison.source
        self._remaining = [(store, db) for store in stores for db in numbers]
        self._cursor = ""
        self.count = 0
        """How many keys of the source ``next`` has returned; a scan may repeat some."""

    @property
    def has_ended(self) -> bool:
        return not self._remaining

    def next(self) -> list[Key]:
        """
        Return the next keys, perhaps none; after an error, the cursor has not moved.
        """
        store, db = self._remaining[0]
        names, cursor = store.scan(db, self._cursor)
        if store is self._source:
            self.count += len(names)
        else:
            exists = _ask_each(self._source, db, {n: [b"EXISTS", n] for n in names})
            names = [name for name in names if exists[name] == 0]
        self._cursor = cursor
        if not cursor:
            del self._remaining[0]
            if self._remaining and not names:
                # Go on at once: most databases are empty, and a busy follower is slow
                # to call again.
                return self.next()
        return [(db, name) for name in names]


def _ask_each(
    store: Store, db: int, commands: Mapping[bytes, Words]
) -> dict[bytes, Any]:
    replies = store.ask(db, list(commands.values()), writes=False) if commands else []
    return dict(zip(commands, replies, strict=True))


def _read_metadata(store: Store, db: int, names: Sequence[bytes]) -> dict[bytes, Any]:
    """Return the ``_Metadata`` of each key, or an error reply."""
    expiry = b"PEXPIRETIME" if store.has_exact_expiry else b"PTTL"
    # Take the time before the server answers, so that no TTL becomes longer.
    base_ms = 0 if store.has_exact_expiry else time.time_ns() // 1_000_000
    commands = [[verb, name] for name in names for verb in (b"TYPE", expiry)]
    replies = iter(store.ask(db, commands, writes=False))
    metas: dict[bytes, Any] = {}
    for name, kind, ms in zip(names, replies, replies, strict=True):
        if not (isinstance(kind, bytes) and isinstance(ms, int)):
            metas[name] = ms if isinstance(kind, bytes) else kind
        elif ms == -2:
            metas[name] = _Metadata(_NONE, 0)
        else:
            at_ms = min(base_ms + ms, EXPIRES_MAX_US // 1000)
            metas[name] = _Metadata(kind, at_ms if ms >= 0 else 0)
    return metas


def _metadata_of(reader: KeyReader) -> _Metadata:
    db, name = reader.key
    return cast(_Metadata, checked(_read_metadata(reader.store, db, [name])[name]))


def _contents(
    store: Store,
    db: int,
    reads: Mapping[bytes, Words],
    metas: Mapping[bytes, _Metadata],
) -> dict[bytes, Any]:
    """
    Return each small value in a form that is equal in all stores, or None if it is
    empty, or an error reply.
    """
    contents, hashes = dict[bytes, Any](), dict[bytes, Items]()
    for name, reply in _ask_each(store, db, reads).items():
        kind = TYPES[metas[name].type].kind
        contents[name] = None if reply == [] else reply
        if kind.is_collection and isinstance(contents[name], list):
            contents[name] = CollectionChunk(kind, items := items_of(kind, reply))
            hashes |= {name: items} if kind is ValueKind.HASH else {}
    if hashes and store.has_field_ttls():
        queries = {name: expiry_query(name, items) for name, items in hashes.items()}
        for name, reply in _ask_each(store, db, queries).items():
            if isinstance(reply, list):
                chunk = with_expiries(hashes[name], reply)
                contents[name] = chunk if chunk.items else None
            else:
                contents[name] = reply
    return contents


def _cannot_store(target: Store, content: object) -> bool:
    has_ttls = isinstance(content, CollectionChunk) and bool(content.expiries)
    return has_ttls and not target.has_field_ttls()


def _state(reader: KeyReader, kind: ValueKind) -> Iterator[object]:
    """Yield a value in hashable pieces; the order of the pieces does not matter."""
    if kind is ValueKind.STRING:
        size = reader.ask(b"STRLEN", reader.name)
        yield size if size > VALUE_BYTES_MAX else reader.ask(b"GET", reader.name)
    elif kind is ValueKind.LIST:
        yield from enumerate(map(tuple, list_pages(reader)))
    elif kind is ValueKind.STREAM:
        yield from stream_state(reader)
    else:
        for part in _chunks(reader, kind):
            yield from _states(part)


def _check_type(meta: _Metadata) -> _Metadata:
    if meta.type not in TYPES:
        raise KeyRefused(f"it is a {str(meta.type, 'latin-1')}")
    return meta


def _read(name: bytes, type_name: bytes) -> Words:
    of = TYPES[type_name]
    return [of.read, name, *([b"0", b"-1"] if of.kind.is_sequence else of.arguments)]


def _same(a: Any, b: Any) -> bool:
    if all(isinstance(x, bytes) and x.startswith(_HYPERLOGLOGS) for x in (a, b)):
        # Ignore bytes 8 to 15, in which PFCOUNT caches its estimate.
        return bool(a[:8] == b[:8] and a[16:] == b[16:])
    return bool(a == b)


def _expire(name: bytes, meta: _Metadata) -> Words:
    at = b"%d" % meta.expires_ms
    return [b"PEXPIREAT", name, at] if meta.expires_ms else [b"PERSIST", name]


def _replacement(name: bytes, meta: _Metadata, content: Any) -> list[Words]:
    kind = TYPES[meta.type].kind
    if content is None:
        return [[b"DEL", name]]
    if kind is ValueKind.STRING:
        expiry = [b"PXAT", b"%d" % meta.expires_ms] if meta.expires_ms else []
        return [[b"SET", name, content, *expiry]]
    writes = addition_commands(name, content)
    return [
        [b"DEL", name],
        *writes,
        *([_expire(name, meta)] if meta.expires_ms else []),
    ]


def addition_commands(name: bytes, part: list[bytes] | CollectionChunk) -> list[Words]:
    """Return the commands that add elements to a list, or items to a collection."""
    if isinstance(part, list):
        return [[b"RPUSH", name, *part]]
    if part.kind is ValueKind.SET:
        return [[b"SADD", name, *part.items]]
    if part.kind is ValueKind.ZSET:
        return [[b"ZADD", name, *chain(*[(x, n) for n, x in part.items.items()])]]
    by_time: dict[int, list[bytes]] = {}
    for field, expires in part.expiries.items():
        by_time.setdefault(-(-expires // 1000), []).append(field)
    expirations = [
        [b"HPEXPIREAT", name, b"%d" % ms, b"FIELDS", b"%d" % len(fields), *fields]
        for ms, fields in by_time.items()
    ]
    # HSET ends the earlier TTL of a field.
    return [[b"HSET", name, *chain(*part.items.items())], *expirations]


def _collection_repairs(source: KeyReader, target: KeyReader, type_: bytes) -> Repairs:
    name, kind, measure = source.name, TYPES[type_].kind, TYPES[type_].measure
    count = 0
    for part in _chunks(source, kind):
        if _cannot_store(target.store, part):
            raise KeyRefused(_NO_FIELD_TTLS)
        count, items = part.end, _look_up(target, kind, list(part.items))
        old = CollectionChunk(kind, items)
        if items and kind is ValueKind.HASH and target.store.has_field_ttls():
            old = with_expiries(items, target.ask(*expiry_query(name, items)))
        different = sorted(_states(part) - _states(old))
        items = {item: content for item, content, _ in different}
        expiries = {item: at for item, _, at in different if at}
        repair = CollectionChunk(kind, items, expiries=expiries)
        yield addition_commands(name, repair) if items else []
    # Compare with the scan, too: the length in Redis may include expired fields.
    if source.ask(measure, name) == target.ask(measure, name) == count:
        return
    for part in _chunks(target, kind):
        existing = _look_up(source, kind, list(part.items))
        surplus = [item for item in part.items if item not in existing]
        yield [[_ITEM_COMMANDS[kind][1], name, *surplus]] if surplus else []


def _states(part: CollectionChunk) -> set[tuple[bytes, bytes, int]]:
    """Return the name, content and expiry time of each item; 0 if it never expires."""
    return {(name, x, part.expiries.get(name, 0)) for name, x in part.items.items()}


def _chunks(reader: KeyReader, kind: ValueKind) -> Iterator[CollectionChunk]:
    field_ttls = kind is ValueKind.HASH and reader.store.has_field_ttls()
    collection = SourceCollection(
        reader.pipeline, reader.name, kind, field_ttls=field_ttls
    )
    yield from collection.parts()
    for why in collection.flaws:
        checked(Refusal(why))


def _look_up(reader: KeyReader, kind: ValueKind, names: list[bytes]) -> Items:
    """Return the named items that a collection has."""
    [reply] = reader.pipeline([[_ITEM_COMMANDS[kind][0], reader.name, *names]])
    if isinstance(reply, TooLarge) and (half := len(names) // 2):
        first = _look_up(reader, kind, names[:half])
        return first | _look_up(reader, kind, names[half:])
    pairs = zip(names, checked(reply), strict=True)
    if kind is ValueKind.SET:
        return {name: b"" for name, is_member in pairs if is_member}
    return items_of(kind, [*chain(*[pair for pair in pairs if pair[1] is not None])])
