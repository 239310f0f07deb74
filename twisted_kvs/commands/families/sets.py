"""The Redis commands for sets; ``algebra.py`` has unions and intersections."""

from __future__ import annotations

from collections.abc import Collection

from twisted_kvs.commands.args import SYNTAX, Args
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.meter import ITEM_US
from twisted_kvs.commands.replies import RedisError, Reply, Shape, Shaped
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.crdt.draft import BYTES_MAX

from .items import as_array, sample

SET = ValueKind.SET


def members(args: Args, names: Collection[bytes]) -> Shaped:
    """Return set members as a RESP set reply, and charge the meter."""
    return Shaped(Shape.SET, as_array(args, names))


def sadd(keyspace: Keyspace, args: Args) -> Reply:
    """SADD: add members to a set, and return how many are new."""
    key, names = args.key(), dict.fromkeys(args.rest(), b"")
    if added := keyspace.put_items(key, SET, names, args.value_bytes_max):
        keyspace.notify(key, "sadd")
    return added


def smembers(keyspace: Keyspace, args: Args) -> Reply:
    """SMEMBERS: return all members of a set."""
    return members(args, keyspace.all_items(args.key(), SET))


def smismember(keyspace: Keyspace, args: Args) -> Reply:
    """SMISMEMBER: return for each name whether it is a member of a set."""
    items = keyspace.items(args.key(), SET)
    args.meter.charge(ITEM_US * len(args))
    return [int(name in items) for name in args.rest()]


def spop(keyspace: Keyspace, args: Args) -> Reply:
    """SPOP: remove random members from a set, and return them."""
    key = args.key()
    if len(args) > 1:
        raise RedisError(SYNTAX)
    count = args.count() if args else None
    items = keyspace.edit_collection(key, SET).shown
    names = sample(keyspace, args, items, 1 if count is None else count)
    keyspace.remove(key, SET, names)
    if names:
        keyspace.notify(key, "spop")
    reply = members(args, names)
    return reply if count is not None else names[0] if names else None


def smove(keyspace: Keyspace, args: Args) -> Reply:
    """SMOVE: move a member from one set to another."""
    old, new, name = args.key(), args.key(), args.take()
    items = keyspace.items(old, SET)
    if not items:
        return 0
    keyspace.edit_collection(new, SET)
    if name not in items:
        return 0
    if old != new:
        keyspace.remove(old, SET, [name])
        keyspace.notify(old, "srem")
        if keyspace.put_items(new, SET, {name: b""}, BYTES_MAX):
            keyspace.notify(new, "sadd")
    return 1
