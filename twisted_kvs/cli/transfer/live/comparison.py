"""
Compares keys in two stores, and returns the commands that make the target's equal.

Small values are compared many at a time, and replaced whole.  A large one is compared
alone, page by page, and only its differences are written.

Invariant: the repairs are right if the source's key has not changed meanwhile.  If it
has, the source names it again, and the next comparison starts from whatever the target
has then.  So nothing is remembered between two comparisons.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, NamedTuple, TypeAlias

from twisted_kvs.cli.transfer.redis.collections import SourceCollection, items_of
from twisted_kvs.cli.transfer.redis.source import TYPES
from twisted_kvs.cli.transfer.redis_connection import Refusal, Words
from twisted_kvs.cli.transfer.stores import Key, Store
from twisted_kvs.commands.families.expiry import EXPIRES_MAX_US
from twisted_kvs.core.crdt.contents import Items, ValueKind
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.core.keys.databases import DATABASES
from twisted_kvs.core.values import VALUE_BYTES_MAX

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
ROUGH_MS = 1000
"""Expiry times that differ by less count as equal if one was computed from a TTL."""
REST, REST_MAX_S = 9, 50.0
"""A large value waits so many times as long as its last comparison, with a limit."""
SLICE_S = 0.25
"""After this time with large values, the small ones get their turn."""
_NONE, _STREAM = b"none", b"stream"
_HYPERLOGLOGS = b"HYLL\0\0\0\0", b"HYLL\1\0\0\0"
_ITEMS = {
    ValueKind.HASH: (b"HMGET", b"HDEL"),
    ValueKind.SET: (b"SMISMEMBER", b"SREM"),
    ValueKind.ZSET: (b"ZMSCORE", b"ZREM"),
}
"""The commands that look up and remove items."""


class Large(NamedTuple):
    """The verdict on a key that ``Comparison.large`` must compare."""

    is_stream: bool = False
    only_groups: bool = False
    """Whether ``Comparison.groups`` is enough."""


Verdict: TypeAlias = list[Words] | Large | KeyChanged | KeyRefused
"""For a small value: its repairs, none if it is equal."""


class _Head(NamedTuple):
    type: bytes
    expires_ms: int
    """Since the epoch; 0: never."""


class Fingerprint(NamedTuple):
    """Stands for the state of a key in the source."""

    head: _Head
    content: object


def rest_s(taken_s: float) -> float:
    """Return how long a large value waits after a comparison that took this long."""
    return min(REST * taken_s, REST_MAX_S)


def groups_hash(store: Store, key: Key, hear: Callable[[], None]) -> int:
    """Hash what ``Comparison.groups`` compares, but for idle times; 0: unreadable."""
    total = 0
    try:
        for part in group_state(KeyReader(store, key)):
            # Sums of the hashes of tuples often collide if two swap a member.
            total += hash(str(hash(part)))
            hear()
    except (KeyChanged, KeyRefused):
        return 0
    return total


class Comparison:
    """A source and a target."""

    def __init__(self, source: Store, target: Store, *, is_rough: bool = False) -> None:
        """:param is_rough: whether the target's expiry times may come from TTLs."""
        self.source, self.target = source, target
        is_exact = source.has_exact_expiry and target.has_exact_expiry
        self._slack_ms = 0 if is_exact and not is_rough else ROUGH_MS

    def small(self, keys: Sequence[Key]) -> dict[Key, Verdict]:
        """Compare up to ``BATCH_KEYS`` keys, as far as their values are small."""
        verdicts: dict[Key, Verdict] = {}
        for db in sorted({db for db, _ in keys}):
            names = list(dict.fromkeys(name for one, name in keys if one == db))
            verdicts |= {(db, name): x for name, x in self._small(db, names).items()}
        return verdicts

    def _small(self, db: int, names: list[bytes]) -> dict[bytes, Verdict]:
        verdicts: dict[bytes, Verdict] = {}
        new, old = _heads(self.source, db, names), _heads(self.target, db, names)
        heads: dict[bytes, _Head] = {}
        for name in names:
            try:
                if checked(new[name]).type == _NONE:
                    has_value = isinstance(old[name], _Head) and old[name].type != _NONE
                    verdicts[name] = [[b"DEL", name]] if has_value else []
                    continue
                checked(old[name])
                heads[name] = _known(new[name])
            except (KeyChanged, KeyRefused) as error:
                verdicts[name] = error
        measures = {n: [TYPES[x.type].measure, n] for n, x in heads.items()}
        for name, length in _ask_each(self.source, db, measures).items():
            kind = heads[name].type
            limit = SMALL_BYTES if kind == b"string" else SMALL_ITEMS
            if kind == _STREAM or not isinstance(length, int) or length > limit:
                verdicts[name] = Large(kind == _STREAM)
                del heads[name]
        return verdicts | self._values(db, heads, old)

    def _values(
        self, db: int, heads: Mapping[bytes, _Head], old: Mapping[bytes, _Head]
    ) -> dict[bytes, Verdict]:
        reads = {name: _read(name, head.type) for name, head in heads.items()}
        alike = {n: x for n, x in reads.items() if self._is_like(heads[n], old[n])}
        found = _ask_each(self.target, db, alike)
        hashes = {
            name: reply[::2]
            for name, reply in found.items()
            if heads[name].type == b"hash" and isinstance(reply, list)
        }
        for name in _expiring(self.target, db, hashes):
            del found[name]
        verdicts: dict[bytes, Verdict] = {}
        for name, reply in _ask_each(self.source, db, reads).items():
            head = heads[name]
            if isinstance(reply, Refusal | TooLarge):
                verdicts[name] = Large()
            elif _same(
                _content(head, found.get(name)), content := _content(head, reply)
            ):
                verdicts[name] = [] if content is not None else KeyChanged()
            else:
                # With its TTL, in one go: the old value may expire at any moment.
                verdicts[name] = _replacement(name, head, content)
        return verdicts

    def _is_like(self, new: _Head, old: _Head) -> bool:
        is_near = abs(new.expires_ms - old.expires_ms) <= self._slack_ms
        return new.type == old.type and is_near

    def large(self, key: Key) -> Repairs:
        """
        Yield the repairs of a value of any size.

        :raises KeyChanged, KeyRefused: as their classes say.
        """
        (db, name), source = key, KeyReader(self.source, key)
        target = KeyReader(self.target, key)
        new = checked(_heads(self.source, db, [name])[name])
        if new.type == _NONE:
            raise KeyChanged
        kind = TYPES[_known(new).type].kind
        old = checked(_heads(self.target, db, [name])[name])
        if kind is ValueKind.STRING:
            if (size := source.ask(b"STRLEN", name)) > VALUE_BYTES_MAX:
                why = f"the value has {size} bytes; the limit is {VALUE_BYTES_MAX}"
                raise KeyRefused(why)
            text = source.ask(b"GET", name)
            if not self._is_like(new, old) or target.ask(b"GET", name) != text:
                yield _replacement(name, new, text)
            return
        if old.type != _NONE and not self._is_like(new, old):
            # Before the items, so that the old TTL cannot end while they are written.
            yield [_expire(name, new) if old.type == new.type else [b"DEL", name]]
        if kind is ValueKind.LIST:
            yield from list_repairs(source, target)
        elif kind is ValueKind.STREAM:
            yield from stream_repairs(source, target)
        else:
            yield from _collection_repairs(source, target, new.type)
        if not self._is_like(new, checked(_heads(self.target, db, [name])[name])):
            yield [_expire(name, new)]

    def groups(self, key: Key) -> Repairs:
        """Yield the repairs of the consumer groups of a stream, as ``large`` does."""
        source, target = KeyReader(self.source, key), KeyReader(self.target, key)
        if last_id(source) != last_id(target):
            # XSETID, too, does not name its key.
            raise KeyChanged
        if not (yield from group_repairs(source, target)):
            raise KeyChanged

    def difference(self, key: Key, verdict: Verdict, hear: Callable[[], None]) -> str:
        """
        Return how a key differs; empty if it is equal.  Nothing is written.

        :param hear: called between the pages of a large value.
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
                    hear()
        except KeyRefused as error:
            return str(error)
        except KeyChanged:
            return "the copy lacks it, or has another value or TTL"
        return ""

    def fingerprint(self, key: Key, hear: Callable[[], None]) -> Fingerprint:
        """Read a key of the source whole; ``hear`` is as for ``difference``."""
        head, total, last = _Head(_NONE, 0), 0, None
        try:
            head = _known(checked(_heads(self.source, key[0], [key[1]])[key[1]]))
            for last in _state(KeyReader(self.source, key), TYPES[head.type].kind):
                total += hash(last)
                hear()
        except (KeyChanged, KeyRefused) as error:
            return Fingerprint(head, str(error))
        return Fingerprint(head, (total, last if head.type == _STREAM else None))

    def has_changed(self, new: Fingerprint, old: Fingerprint) -> bool:
        """Whether two fingerprints of a key stand for different states."""
        return new.content != old.content or not self._is_like(new.head, old.head)


class Walk:
    """Goes through the keys that only the target has, then all of the source."""

    def __init__(self, comparison: Comparison, database: int | None) -> None:
        """:param database: the only one; None: all."""
        self._source = comparison.source
        numbers = range(DATABASES) if database is None else [database]
        stores = comparison.target, comparison.source
        self._left = [(store, db) for store in stores for db in numbers]
        self._cursor = ""
        self.count = 0
        """How many keys of the source it has returned; a scan may repeat some."""

    @property
    def has_ended(self) -> bool:
        return not self._left

    def next(self) -> list[Key]:
        """Return some keys, or none; after an error, the walk is where it was."""
        store, db = self._left[0]
        names, cursor = store.scan(db, self._cursor)
        if store is self._source:
            self.count += len(names)
        else:
            found = _ask_each(self._source, db, {n: [b"EXISTS", n] for n in names})
            names = [name for name in names if found[name] == 0]
        self._cursor = cursor
        if not cursor:
            del self._left[0]
            if self._left and not names:
                # Most databases are empty, and a step of a busy follower is long.
                return self.next()
        return [(db, name) for name in names]


def _ask_each(
    store: Store, db: int, commands: Mapping[bytes, Words]
) -> dict[bytes, Any]:
    replies = store.ask(db, list(commands.values()), writes=False) if commands else []
    return dict(zip(commands, replies, strict=True))


def _heads(store: Store, db: int, names: Sequence[bytes]) -> dict[bytes, Any]:
    """Return the ``_Head`` of each key, or an error reply."""
    expiry = b"PEXPIRETIME" if store.has_exact_expiry else b"PTTL"
    # Take the time before the server answers, so that no TTL becomes longer.
    base_ms = 0 if store.has_exact_expiry else time.time_ns() // 1_000_000
    commands = [[verb, name] for name in names for verb in (b"TYPE", expiry)]
    replies = iter(store.ask(db, commands, writes=False))
    heads: dict[bytes, Any] = {}
    for name, kind, ms in zip(names, replies, replies, strict=True):
        if not (isinstance(kind, bytes) and isinstance(ms, int)):
            heads[name] = ms if isinstance(kind, bytes) else kind
        elif ms == -2:
            heads[name] = _Head(_NONE, 0)
        else:
            at_ms = min(base_ms + ms, EXPIRES_MAX_US // 1000)
            heads[name] = _Head(kind, at_ms if ms >= 0 else 0)
    return heads


def _expiring(
    store: Store, db: int, hashes: Mapping[bytes, list[bytes]]
) -> list[bytes]:
    """Return the hashes in which one of the given fields has a TTL."""
    reads = {
        name: [b"HPTTL", name, b"FIELDS", b"%d" % len(fields), *fields]
        for name, fields in hashes.items()
        if fields and store.has_field_ttls()
    }
    ttls = _ask_each(store, db, reads).items()
    return [name for name, x in ttls if not isinstance(x, list) or set(x) != {-1}]


def _state(reader: KeyReader, kind: ValueKind) -> Iterator[object]:
    """Yield a value in hashable pieces, whose order means nothing."""
    if kind is ValueKind.STRING:
        size = reader.ask(b"STRLEN", reader.name)
        yield size if size > VALUE_BYTES_MAX else reader.ask(b"GET", reader.name)
    elif kind is ValueKind.LIST:
        yield from enumerate(map(tuple, list_pages(reader)))
    elif kind is ValueKind.STREAM:
        yield from stream_state(reader)
    else:
        for items in _portions(reader, kind):
            yield from items.items()


def _known(head: _Head) -> _Head:
    if head.type not in TYPES:
        raise KeyRefused(f"it is a {str(head.type, 'latin-1')}")
    return head


def _read(name: bytes, type_name: bytes) -> Words:
    of = TYPES[type_name]
    return [of.read, name, *([b"0", b"-1"] if of.kind.is_sequence else of.arguments)]


def _content(head: _Head, reply: Any) -> Any:
    """Return a small value in a form that is equal in all stores; None: it has none."""
    if reply in (None, []) or isinstance(reply, Refusal | TooLarge):
        return None
    kind = TYPES[head.type].kind
    return items_of(kind, reply) if kind.is_collection else reply


def _same(one: Any, other: Any) -> bool:
    if all(isinstance(x, bytes) and x.startswith(_HYPERLOGLOGS) for x in (one, other)):
        # PFCOUNT caches its estimate in these bytes.
        return bool(one[:8] == other[:8] and one[16:] == other[16:])
    return bool(one == other)


def _expire(name: bytes, head: _Head) -> Words:
    at = b"%d" % head.expires_ms
    return [b"PEXPIREAT", name, at] if head.expires_ms else [b"PERSIST", name]


def _replacement(name: bytes, head: _Head, content: Any) -> list[Words]:
    kind = TYPES[head.type].kind
    if content is None:
        return [[b"DEL", name]]
    if kind is ValueKind.STRING:
        expiry = [b"PXAT", b"%d" % head.expires_ms] if head.expires_ms else []
        return [[b"SET", name, content, *expiry]]
    is_list = kind is ValueKind.LIST
    write = [b"RPUSH", name, *content] if is_list else _addition(name, kind, content)
    return [[b"DEL", name], write, *([_expire(name, head)] if head.expires_ms else [])]


def _addition(name: bytes, kind: ValueKind, items: Items) -> Words:
    if kind is ValueKind.SET:
        return [b"SADD", name, *items]
    if kind is ValueKind.HASH:
        return [b"HSET", name, *chain(*items.items())]
    return [b"ZADD", name, *chain(*map(reversed, items.items()))]


def _collection_repairs(source: KeyReader, target: KeyReader, of: bytes) -> Repairs:
    name, kind, count = source.name, TYPES[of].kind, TYPES[of].measure
    for items in _portions(source, kind):
        found = _look_up(target, kind, list(items))
        hashes = {name: list(found)} if kind is ValueKind.HASH else {}
        if _expiring(target.store, target.key[0], hashes):
            found = {}  # HSET ends the TTL of a field.
        wrong = {item: x for item, x in items.items() if found.get(item) != x}
        yield [_addition(name, kind, wrong)] if wrong else []
    if source.ask(count, name) == target.ask(count, name):
        return
    for items in _portions(target, kind):
        found = _look_up(source, kind, list(items))
        surplus = [item for item in items if item not in found]
        yield [[_ITEMS[kind][1], name, *surplus]] if surplus else []


def _portions(reader: KeyReader, kind: ValueKind) -> Iterator[Items]:
    collection = SourceCollection(reader.pipeline, reader.name, kind)
    yield from (part.items for part in collection.parts())
    for why in collection.flaws:
        checked(Refusal(why))


def _look_up(reader: KeyReader, kind: ValueKind, names: list[bytes]) -> Items:
    """Return those of some items that a collection has."""
    [reply] = reader.pipeline([[_ITEMS[kind][0], reader.name, *names]])
    if isinstance(reply, TooLarge) and (half := len(names) // 2):
        return _look_up(reader, kind, names[:half]) | _look_up(
            reader, kind, names[half:]
        )
    pairs = zip(names, checked(reply), strict=True)
    if kind is ValueKind.SET:
        return {name: b"" for name, is_member in pairs if is_member}
    return items_of(kind, [*chain(*[pair for pair in pairs if pair[1] is not None])])
