"""The Redis commands for hashes; ``items.py`` has the commands shared with sets."""

from __future__ import annotations

from twisted_kvs.commands.args import SYNTAX, Args, wrong_count
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.meter import ITEM_US
from twisted_kvs.commands.replies import OK, RedisError, Reply
from twisted_kvs.core.crdt.contents import Items, ValueKind

from .items import as_array, remove

HASH = ValueKind.HASH


def hset(keyspace: Keyspace, args: Args) -> Reply:
    """HSET: write fields of a hash, and return how many are new."""
    key, words = args.key(), args.rest()
    if len(words) % 2:
        raise wrong_count(args.name)
    fields = dict(zip(words[::2], words[1::2], strict=True))
    return put_fields(keyspace, args, key, fields)


def put_fields(keyspace: Keyspace, args: Args, key: str, fields: Items) -> int:
    """Write fields of a hash with the event ``hset``; return how many are new."""
    added = keyspace.put_items(key, HASH, fields, args.value_bytes_max)
    keyspace.notify(key, "hset")
    return added


def hmset(keyspace: Keyspace, args: Args) -> Reply:
    """HMSET: write fields of a hash, and return OK."""
    hset(keyspace, args)
    return OK


def hsetnx(keyspace: Keyspace, args: Args) -> Reply:
    """HSETNX: write a hash field unless it exists."""
    key, name = args.key(), args.take()
    if name in keyspace.items(key, HASH):
        return 0
    return put_fields(keyspace, args, key, {name: args.take()})


def hget(keyspace: Keyspace, args: Args) -> Reply:
    """HGET: return the value of a hash field."""
    content = keyspace.item(args.key(), HASH, args.take())
    args.meter.charge_bytes(len(content or b""))
    return content


def hmget(keyspace: Keyspace, args: Args) -> list[Reply]:
    """HMGET: return the values of several hash fields."""
    items = keyspace.items(args.key(), HASH)
    args.meter.charge(ITEM_US * len(args))
    contents = [items.get(name) for name in args.rest()]
    args.meter.charge_bytes(sum(map(len, filter(None, contents))))
    return [*contents]


def hgetdel(keyspace: Keyspace, args: Args) -> Reply:
    """HGETDEL: remove fields of a hash, and return their values."""
    key, word, count, names = args.take(), args.take(), args.integer(), args.rest()
    if count != len(names):
        raise RedisError(
            "ERR numfields should be greater than 0 and match the provided number of "
            "fields"
        )
    if word.upper() != b"FIELDS":
        raise RedisError(SYNTAX)
    contents = hmget(keyspace, args.of("hmget", [key, *names]))
    remove(keyspace, args.of("hdel", [key, *names]), kind=HASH)
    by_field = dict(zip(names, contents, strict=True))
    return [by_field.pop(name, None) for name in names]


def hstrlen(keyspace: Keyspace, args: Args) -> Reply:
    """HSTRLEN: return the length of a hash field's value."""
    return len(keyspace.item(args.key(), HASH, args.take()) or b"")


def hgetall(keyspace: Keyspace, args: Args) -> Reply:
    """HGETALL: return all fields of a hash with their values."""
    items = keyspace.all_items(args.key(), HASH)
    as_array(args, items)
    return dict(zip(items, as_array(args, items.values()), strict=True))


def hkeys(keyspace: Keyspace, args: Args) -> Reply:
    """HKEYS: return the names of all fields of a hash."""
    return as_array(args, keyspace.all_items(args.key(), HASH))


def hvals(keyspace: Keyspace, args: Args) -> Reply:
    """HVALS: return the values of all fields of a hash."""
    return as_array(args, keyspace.all_items(args.key(), HASH).values())
