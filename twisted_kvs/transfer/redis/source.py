"""
Reads all keys of a running Redis, Valkey or KeyDB, or of all masters of a cluster.

Invariants: nothing is written to the source.  The import asks for the size of a value
before it reads the value, so that a huge value does not block the server.  Only one
part of a large value is in memory at a time.

There is no ``MULTI``: a Redis at ``maxmemory`` refuses even reads inside a transaction,
and a cluster refuses keys of several slots.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import cache, partial
from typing import Any, NamedTuple

from twisted_kvs.commands.families.expiry import EXPIRES_MAX_US
from twisted_kvs.commands.list_chunks import SequenceChunk
from twisted_kvs.core.crdt.contents import Content, ValueKind, content_of, pack_content
from twisted_kvs.core.crdt.draft import BYTES_MAX, ITEMS_MAX
from twisted_kvs.core.errors import BadRequest, TooLarge, Unanswered
from twisted_kvs.core.keys.databases import DATABASES
from twisted_kvs.core.values import VALUE_BYTES_MAX, to_stored
from twisted_kvs.slots import SLOTS
from twisted_kvs.transfer.libraries import read_libraries
from twisted_kvs.transfer.loads.migration import ImportedKey, LeftOut, Outcome
from twisted_kvs.transfer.redis_connection import (
    RedisSocket,
    RedisTls,
    RedisUrl,
    Refusal,
    Words,
)
from twisted_kvs.web.bulk.group_lines import GroupPart

from .collections import (
    EXPIRY_PROBE,
    GONE,
    SourceCollection,
    expiry_query,
    items_of,
    with_expiries,
)
from .sequences import SourceSequence

SCAN_COUNT = b"500"
PIPELINE_BYTES = 2**20
"""About how many bytes one pipeline reads; the source Redis buffers its replies."""
_HELD_BYTES = 8 * PIPELINE_BYTES
"""How many bytes of hashes may wait until the TTLs of their fields are read."""
_ITEM_BYTES = 100
"""The assumed size of a field or member, to estimate a value's size from its count."""
_DATABASE = re.compile(r"^db([0-9]+):keys=([0-9]+)", re.MULTILINE)
_LOADING = re.compile("^(loading|master(_[0-9]+)?_sync_in_progress):1", re.MULTILINE)
"""
Matches an ``INFO`` of a server that is loading its data or syncing from a master.
KeyDB numbers its masters, if it has several.
"""
_LINK_DOWN = re.compile("^master(?:_[0-9]+)?_link_down_since_seconds:(-?[0-9]+)", re.M)
_NEVER_S = 10**9
"""
A replication link that is reported down for this long was never up: old versions of
Redis count from 1970, and newer ones report -1.
"""
_OTHER_TYPE = "its type has changed meanwhile"
_REREADS = 2
_KEY_ERRORS = {
    "WRONGTYPE": _OTHER_TYPE,
    "MOVED |ASK ": "it is moving to another node of the cluster",
    "NOPERM .*(?i:to access)": "this user may not read it",
}
"""The Redis errors that concern only one key, each with the reason to report.  The
import skips that key."""
_FIELD_TTLS = re.compile("(?:subexpiry|keys_with_volatile_items)=[1-9]")
"""Matches the ``INFO`` of a server in which some field has a TTL."""


class RedisType(NamedTuple):
    """The Redis commands that measure and read one type of value, such as a hash."""

    kind: ValueKind
    measure: bytes
    read: bytes
    arguments: Words = ()


_STRING = RedisType(ValueKind.STRING, b"STRLEN", b"GET")
TYPES = {
    b"string": _STRING,
    b"hash": RedisType(ValueKind.HASH, b"HLEN", b"HGETALL"),
    b"set": RedisType(ValueKind.SET, b"SCARD", b"SMEMBERS"),
    b"zset": RedisType(
        ValueKind.ZSET, b"ZCARD", b"ZRANGE", (b"0", b"-1", b"WITHSCORES")
    ),
    b"list": RedisType(ValueKind.LIST, b"LLEN", b"LRANGE"),
    b"stream": RedisType(ValueKind.STREAM, b"XLEN", b"XRANGE"),
}


def read_redis(
    url: RedisUrl, tls: RedisTls, on_server: Callable[[str], object] = lambda _: None
) -> Iterator[Outcome]:
    """
    Yield the keys of a Redis server or cluster, and then its libraries of functions.

    The keys are from the database that the URL names, or else from all databases.

    :param on_server: called with the ``INFO`` of each server, before its keys are read.
    :raises KVSError: if a server fails or refuses, or may lack the data.
    """
    libraries: list[Outcome] = []
    for redis, info in masters(url, tls):
        on_server(info)
        with translate_bad_replies(redis.url):
            field_ttls = cache(partial(has_field_ttls, redis, info))
            for db in databases_in(redis.url, info):
                if isinstance(db, LeftOut):
                    yield db
                    continue
                if db:
                    redis.ask(b"SELECT", b"%d" % db)
                yield from _scan(_Database(redis, db, field_ttls))
            # Skip duplicates: each master of a cluster has all libraries.
            new = [x for x in read_libraries(redis, info) if x not in libraries]
            libraries += new
    yield from libraries


def masters(url: RedisUrl, tls: RedisTls) -> Iterator[tuple[RedisSocket, str]]:
    """Yield a connection and its INFO for the server, or for each cluster master."""
    with logged_in(url, tls) as (redis, info):
        if "cluster_enabled:1" not in info:
            yield redis, info
            return
        slots = _slots(redis)
    for master in dict.fromkeys(master for _, _, master in slots):
        with logged_in(master, tls) as (redis, info):
            yield redis, info
            # Fail if slots have moved: keys may now be at a master that was read
            # before.
            if _slots(redis) != slots:
                raise Unanswered(
                    f"the slots of the cluster of {url} have moved; import again"
                )


@contextmanager
def logged_in(url: RedisUrl, tls: RedisTls) -> Iterator[tuple[RedisSocket, str]]:
    """Yield a connection and its ``INFO``; refuse a Sentinel or a loading server."""
    with closing(RedisSocket(url, tls)) as redis:
        if url.credentials:
            redis.ask(b"AUTH", *url.credentials)
        reply = redis.ask(b"INFO")
        info = reply.decode(errors="replace") if isinstance(reply, bytes) else ""
        if "_mode:sentinel" in info:
            raise BadRequest(f"{url} is a Sentinel; name the Redis that it monitors")
        if _LOADING.search(info):
            raise Unanswered(f"Redis at {url} is loading its data; try again later")
        if "# Keyspace" not in info:
            raise Unanswered(f"{url} is no Redis: its INFO names no databases")
        with translate_bad_replies(url):
            yield redis, info


@contextmanager
def translate_bad_replies(url: RedisUrl) -> Iterator[None]:
    """Turn the errors that a reply of the wrong shape causes into ``Unanswered``."""
    try:
        yield
    except (TypeError, ValueError):
        raise Unanswered(f"{url} does not answer as Redis does") from None


def fields_of(info: str) -> dict[str, str]:
    """Return the fields of an ``INFO`` by name."""
    return dict(re.findall(r"^([^#:\s]+):(.*?)\r?$", info, re.MULTILINE))


def _slots(redis: RedisSocket) -> list[tuple[int, int, RedisUrl]]:
    """
    Return the slot ranges of a Redis Cluster: first slot, last slot, master's URL.
    """
    reply: Any = redis.ask(b"CLUSTER", b"SLOTS")
    slots = []
    for first, last, (host, port, *_), *_ in reply:
        # Fall back on the URL's host: a node may not know its own address.
        name = str(host or b"", "ascii") or redis.url.host
        slots.append((first, last, redis.url._replace(host=name, port=int(port))))
    if unserved := SLOTS - sum(last - first + 1 for first, last, _ in slots):
        raise BadRequest(
            f"{unserved} slots of the cluster of {redis.url} have no master, so keys "
            "would be missing; see: redis-cli --cluster check"
        )
    return sorted(slots, key=lambda one: one[0])


def _check_master(url: RedisUrl, info: str) -> Iterator[LeftOut]:
    """Refuse a Redis replica that never synced; warn if it has lost its master."""
    for down_s in map(int, _LINK_DOWN.findall(info)):
        if not (0 <= down_s < _NEVER_S and _DATABASE.search(info)):
            raise BadRequest(
                f"Redis at {url} is a replica that has not reached its master; name "
                "the master, or, to copy what it has, send it: REPLICAOF NO ONE"
            )
        why = f"the replica {url} has not reached it for {down_s} s"
        yield LeftOut("the last writes of the master", why, 0)


def databases_in(url: RedisUrl, info: str) -> Iterator[int | LeftOut]:
    """Yield the databases to read, and a ``LeftOut`` for data that cannot be copied."""
    yield from _check_master(url, info)
    db_lines = _DATABASE.findall(info)
    if "server_name:twisted-kvs" in info:
        # Read all databases: a node counts keys in the background, so INFO may lag.
        db_lines = [(number, 0) for number in range(DATABASES)]
    for number, key_count in db_lines:
        database = int(number)
        if url.database not in {None, database}:
            continue
        if database >= DATABASES:
            why = f"there are only databases 0 to {DATABASES - 1}"
            yield LeftOut(f"database {database}", why, int(key_count))
            continue
        yield database


def has_field_ttls(redis: RedisSocket, info: str) -> bool:
    """
    Return whether the import must read the TTLs of hash fields.

    If the Redis user may not read them, but ``INFO`` shows that some field has a TTL,
    the answer is still yes.  That read then fails, so no TTL is lost silently.
    """
    [reply] = redis.pipeline([EXPIRY_PROBE])
    if isinstance(reply, Refusal) and re.match("ERR|NOPERM", reply.message):
        return bool(_key_error(reply) or _FIELD_TTLS.search(info))
    return True


class _Database(NamedTuple):
    """The database that a connection has selected."""

    redis: RedisSocket
    number: int
    has_field_ttls: Callable[[], bool]
    """May send a command, so call it only while no replies are pending."""


def _scan(db: _Database) -> Iterator[Outcome]:
    cursor = b"0"
    while True:
        page: Any = db.redis.ask(b"SCAN", cursor, b"COUNT", SCAN_COUNT)
        cursor, names = page
        yield from _read_keys(db, names)
        if cursor == b"0":
            return


def ask_about_keys(redis: RedisSocket, commands: Sequence[Words]) -> Iterator[Any]:
    """
    Pipeline commands and yield the replies; an error about one key is a ``Refusal``.

    :raises BadRequest: for any other error reply.
    """
    for words, reply in zip(commands, redis.pipeline(commands), strict=True):
        if isinstance(reply, Refusal):
            if not (why := _key_error(reply)):
                raise redis.refused(words[0], reply)
            yield Refusal(why)
        else:
            yield reply


def _key_error(refusal: Refusal) -> str:
    reasons = (
        why for one, why in _KEY_ERRORS.items() if re.match(one, refusal.message)
    )
    return next(reasons, "")


def _read_keys(db: _Database, names: list[bytes]) -> Iterator[Outcome]:
    """Yield the named keys; read a key again if its type changes before the read."""
    for _ in range(_REREADS):
        changed = set()
        for item in _read_once(db, names):
            if isinstance(item, LeftOut) and item.key_count and item.why == _OTHER_TYPE:
                changed.add(item)
            else:
                yield item
        if not changed:
            return
        names = [n for n in names if LeftOut.key(db.number, n, _OTHER_TYPE) in changed]
    yield from _read_once(db, names)


def _read_once(db: _Database, names: list[bytes]) -> Iterator[Outcome]:
    redis, database, _ = db
    typed = []
    types = list(ask_about_keys(redis, [[b"TYPE", name] for name in names]))
    for name, type_name in zip(names, types, strict=True):
        if isinstance(type_name, Refusal):
            yield LeftOut.key(database, name, type_name.message)
        elif type_name in TYPES:
            typed.append((name, TYPES[type_name]))
        elif type_name != b"none":
            yield LeftOut.key(database, name, f"it is a {str(type_name, 'latin-1')}")
    counts = list(ask_about_keys(redis, [[t.measure, n] for n, t in typed]))
    batch: list[tuple[bytes, RedisType]] = []
    size = 0
    for (name, type_), count in zip(typed, counts, strict=True):
        # If the size was refused, assume 0: the read of the value will fail too, and
        # report the error.
        length = 0 if isinstance(count, Refusal) else count
        if type_.kind.is_sequence or (type_.kind.is_collection and length > ITEMS_MAX):
            yield from _in_parts(db, name, type_)
            continue
        if length > VALUE_BYTES_MAX:
            why = f"the value has {length} bytes; the limit is {VALUE_BYTES_MAX}"
            yield LeftOut.key(database, name, why)
            continue
        size += length if type_ is _STRING else length * _ITEM_BYTES
        batch.append((name, type_))
        if size >= PIPELINE_BYTES:
            yield from _values(db, batch)
            batch, size = [], 0
    yield from _values(db, batch)


def _in_parts(db: _Database, name: bytes, type_: RedisType) -> Iterator[Outcome]:
    """Yield the parts of a value, then a ``LeftOut`` for each flaw of the copy."""
    redis, database, _ = db
    ask, now_us = partial(ask_about_keys, redis), time.time_ns() // 1000
    length, ttl_ms = ask([[type_.measure, name], [b"PTTL", name]])
    if refusals := [one for one in (length, ttl_ms) if isinstance(one, Refusal)]:
        yield LeftOut.key(database, name, refusals[0].message)
    elif ttl_ms != GONE:
        source: SourceSequence | SourceCollection
        if type_.kind.is_collection:
            field_ttls = type_.kind is ValueKind.HASH and db.has_field_ttls()
            source = SourceCollection(ask, name, type_.kind, field_ttls=field_ttls)
        else:
            source = SourceSequence(ask, name, type_.kind, length)
            if type_.kind is ValueKind.STREAM:
                source.inspect(redis.pipeline)
        for part in source.parts():
            has_more, group = part.after > 0, None
            if isinstance(part, SequenceChunk) and part.groups:
                group, part = GroupPart.of(*part.groups[0]), part._replace(groups=())
            value, expires = part._replace(after=0).pack(), _expiry(now_us, ttl_ms)
            yield ImportedKey(
                database, name, value, expires, part.before, has_more, group
            )
        for why in source.flaws:
            yield LeftOut(f"a part of {LeftOut.key(database, name, why).what}", why, 0)


def _expiry(now_us: int, ttl_ms: int) -> int:
    return min(now_us + ttl_ms * 1000, EXPIRES_MAX_US) if ttl_ms >= 0 else 0


def _values(db: _Database, batch: list[tuple[bytes, RedisType]]) -> Iterator[Outcome]:
    redis, database, _ = db
    field_ttls = any(x.kind is ValueKind.HASH for _, x in batch) and db.has_field_ttls()
    commands: list[Words] = []
    for name, type_ in batch:
        # Read the TTL last, so that a key that expires in between is not kept for ever.
        commands += [type_.read, name, *type_.arguments], [b"PTTL", name]
    # Take the time before the server answers, so that no TTL becomes longer here.
    now_us = time.time_ns() // 1000
    replies, large = ask_about_keys(redis, commands), []
    hashes, held_bytes = list[ImportedKey](), 0
    for (name, type_), reply, ttl_ms in zip(batch, replies, replies, strict=True):
        if refusals := [one for one in (reply, ttl_ms) if isinstance(one, Refusal)]:
            yield LeftOut.key(database, name, refusals[0].message)
        elif reply not in (None, []) and ttl_ms != GONE:
            try:
                value = _to_value(type_, reply)
            except TooLarge as error:
                if type_ is _STRING:
                    yield LeftOut.key(database, name, str(error))
                else:
                    large.append((name, type_))
                continue
            key = ImportedKey(database, name, value, _expiry(now_us, ttl_ms))
            if not (field_ttls and type_.kind is ValueKind.HASH):
                yield key
            elif (held_bytes := held_bytes + len(value)) <= _HELD_BYTES:
                hashes.append(key)
            else:
                large.append((name, type_))
    # Only now is the connection free for other commands.
    yield from _with_field_ttls(redis, hashes)
    for name, type_ in large:
        yield from _in_parts(db, name, type_)


def _with_field_ttls(
    redis: RedisSocket, hashes: list[ImportedKey]
) -> Iterator[Outcome]:
    fields = {key: content_of(key.value).items for key in hashes}
    queries = [expiry_query(key.name, items) for key, items in fields.items()]
    for key, reply in zip(fields, ask_about_keys(redis, queries), strict=True):
        if isinstance(reply, Refusal):
            yield LeftOut.key(key.database, key.name, reply.message)
        elif (chunk := with_expiries(fields[key], reply)).items:
            yield key._replace(value=chunk.pack())


def _to_value(type_: RedisType, reply: Any) -> bytes:
    """Convert a Redis reply to this store's encoding; raise ``TooLarge`` if too big."""
    if isinstance(reply, TooLarge):
        raise reply
    if type_ is _STRING:
        return to_stored(reply, VALUE_BYTES_MAX)
    items = items_of(type_.kind, reply)
    size = sum(map(len, items)) + sum(map(len, items.values()))
    if size > BYTES_MAX or len(items) > ITEMS_MAX:
        raise TooLarge("the value does not fit into one line")
    return pack_content(Content(type_.kind, items))
