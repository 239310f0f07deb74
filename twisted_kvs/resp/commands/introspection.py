"""
COMMAND: describes the commands that this store has, in the terms of Redis.

The categories and key flags are only reported to clients; no node acts on them.
"""

from __future__ import annotations

import re
from typing import Any

from twisted_kvs.commands.args import SYNTAX, Args, quoted
from twisted_kvs.commands.command import Command
from twisted_kvs.commands.replies import RedisError, Reply, Shape, Shaped, Status
from twisted_kvs.commands.table import UNNAMED
from twisted_kvs.core.keys.globs import matcher
from twisted_kvs.resp.client import RedisClient
from twisted_kvs.resp.topology.routing import declared_keys, key_positions

SUBCOMMANDS = {
    "client": "caching getname getredir help id info kill list no-evict no-touch reply "
    "setinfo setname tracking trackinginfo unblock",
    "cluster": "info keyslot myid nodes shards slots",
    "command": "count docs getkeys getkeysandflags help info list",
    "config": "get help resetstat set",
    "function": "delete flush help kill list load stats",
    "latency": "histogram history latest reset",
    "memory": "help usage",
    "object": "encoding freq help idletime refcount",
    "pubsub": "channels help numpat numsub shardchannels shardnumsub",
    "script": "exists flush help kill load",
    "slowlog": "get help len reset",
    "xgroup": "create createconsumer delconsumer destroy help setid",
    "xinfo": "consumers groups help stream",
}
_CATEGORIES = {
    b"bitmap": "bit.* .etbit",
    b"blocking": "b[lrz].* xread.*",
    b"connection": "asking auth client/.* command.* echo hello ping quit read.* reset "
    "select wait.*",
    b"geo": "geo.*",
    b"hash": "h(?!ello).*",
    b"hyperloglog": "pf.*",
    b"keyspace": "copy dbsize del exists flush.* keys move object/.* p?expire.* p?ttl "
    "persist randomkey rename.* scan touch type unlink",
    b"list": "b?l(?!atency|cs).* b?rp.* sort.*",
    b"pubsub": ".*publish .*subscribe pubsub/(?!help).*",
    b"scripting": "eval.* fcall.* function/.* script/.*",
    b"set": "s(add|card|diff|inter|is|m|ort|pop|rand|rem|scan|union).*",
    b"sortedset": "b?z.* sort.*",
    b"stream": "x(?!group$|info$).*",
    b"string": "append decr.* delifeq incr.* lcs [mp]?[gs]et(?!bit).* strlen substr",
    b"transaction": "discard exec multi .*watch",
}
"""Regular expressions for the commands of each category; / precedes a subcommand."""
_ACL_CATEGORIES = b"admin dangerous fast read slow write".split()
"""The categories that Redis has for the rights of users.  This store has access tokens
instead."""
_KEY_FLAGS = {
    "RO": "h?exists .*len memory object [sz]card sismember touch type watch",
    "RO access, OW update": "copy georadius(bymember)? sort",
    "OW insert": "m?setnx",
    "OW update": "m?set p?setex",
    "RW update, RO access": "sinterstore",
    "OW update, RO access": "bitop .*store",
    "RM delete": "del unlink",
    "RW access": "pfcount",
    "RW access delete, OW insert": "renamenx",
    "RW access delete, OW update": "rename",
    "RW access delete, RW insert": ".+move .*poplpush",
    "RW access delete": ".*pop.* h?getdel delifeq",
    "RW access insert, RO access": "pfmerge",
    "RW access update": "(de|.?in)cr.* eval(sha)? fcall h?getex getset move "
    "setbit set/get bitfield/(set|incrby)",
    "RW delete": ".del .rem.* .trim xautoclaim xgroup/de.*",
    "RW insert": "append hsetnx linsert .pushx? pfadd sadd xgroup/create.*",
    "RW update": ".*add .*set h?p?expire(at)? h?persist hsetex setrange xack xclaim "
    ".*setid",
    "RO access": ".*",
}
"""The flags of a command's first key, and of its other keys; the first match wins."""
_FLAG_OPTIONS = {"set": (2, b"get"), "bitfield": (1, b"set incrby")}
"""For some commands: the index of their first option, and the options that change the
flags of their key."""
_CHANNELS = {
    "spublish": (1, 1, 1),
    "ssubscribe": (1, -1, 1),
    "sunsubscribe": (1, -1, 1),
}
"""COMMAND describes shard channels as keys, so that clients route by their slots."""


def help_of(name: str) -> Reply:
    """Return the reply to the subcommand HELP of a command."""
    title = f"{name.upper()} <subcommand> [<arg> ...]. Subcommands are:"
    return [Status(line) for line in (title, *SUBCOMMANDS[name].upper().split())]


def command(client: RedisClient, args: Args) -> Reply:
    """COMMAND: list the supported commands, with their arity, flags and keys."""
    names = client.shared.commands
    match args.take().upper() if args else b"INFO", args.rest():
        case b"COUNT", []:
            return len(names)
        case b"DOCS", []:
            # Fail, so that redis-cli shows its own help.
            raise RedisError("ERR this store has no texts for COMMAND DOCS")
        case b"DOCS", _:
            return {}
        case b"LIST", words:
            return _list([one.name for one in names.values()], words)
        case b"INFO", requested:
            described = {name: _describe(one) for name, one in names.items()}
            return [*map(described.get, map(bytes.upper, requested or names))]
        case b"GETKEYS", [name, *words]:
            return [*_keys_of(names.get(name.upper()), words)]
        case b"GETKEYSANDFLAGS", [name, *words]:
            keys = _keys_of(names.get(name.upper()), words)
            flags = _key_flags(name.decode().lower(), words)
            return [[key, flags[-1 if at else 0]] for at, key in enumerate(keys)]
        case b"HELP", []:
            return help_of("command")
    raise RedisError("ERR unknown subcommand or wrong number of arguments")


def _is_among(name: str, expressions: str) -> bool:
    return bool(re.fullmatch(expressions.replace(" ", "|"), name.replace("|", "/")))


def _list(names: list[str], words: list[bytes]) -> Reply:
    names += [f"{x}|{one}" for x, some in SUBCOMMANDS.items() for one in some.split()]
    match [word.lower() for word in words]:
        case []:
            return [name.encode() for name in names]
        case b"filterby", b"module", _:
            return []
        case b"filterby", b"pattern", pattern:
            return [*filter(matcher(pattern), map(str.encode, names))]
        case b"filterby", b"aclcat", category if category in _ACL_CATEGORIES:
            raise RedisError(
                f"ERR ACLCAT {quoted(category.upper())} is not supported: there are no "
                "ACLs; COMMAND INFO says which commands write"
            )
        case b"filterby", b"aclcat", category:
            regexes = _CATEGORIES.get(category, "")
            return [name.encode() for name in names if _is_among(name, regexes)]
    raise RedisError(SYNTAX)


def _key_flags(name: str, words: list[bytes]) -> list[Reply]:
    first, special = _FLAG_OPTIONS.get(name, (len(words), b""))
    options = [word for word in words[first:] if word.lower() in special.split()]
    for word in words[:1] if name == "xgroup" else options[:1]:
        name += f"|{quoted(word.lower())}"
    hits = (flags for flags, names in _KEY_FLAGS.items() if _is_among(name, names))
    sets = next(hits, "").split(",")
    return [Shaped(Shape.SET, [*map(Status, one.split())]) for one in sets]


def _describe(entry: Command[Any, Any]) -> Reply:
    flags: list[Reply] = []
    if entry.keys:
        flags = [Status("write" if entry.writes else "readonly")]
    if entry.name.endswith(("publish", "subscribe")):
        # Cluster clients then choose a node by the channel.
        flags.append(Status("pubsub"))
    if entry.timeout:
        flags.append(Status("blocking"))
    keys = key_positions(entry)
    if keys and (keys.counted or keys.streams or keys.target):
        flags.append(Status("movablekeys"))
    is_fixed = keys and not 0 <= keys.last < keys.first and entry.keys is not UNNAMED
    positions = keys[:3] if keys and is_fixed else _CHANNELS.get(entry.name, (0, 0, 0))
    return [entry.name.encode(), entry.arity, flags, *positions, [], [], [], []]


def _keys_of(entry: Command[Any, Any] | None, words: list[bytes]) -> list[bytes]:
    if entry is None:
        raise RedisError("ERR Invalid command specified")
    if key_positions(entry) is None:
        raise RedisError("ERR The command has no key arguments")
    try:
        entry.check(len(words) + 1)
    except RedisError:
        raise RedisError(
            "ERR Invalid number of arguments specified for command"
        ) from None
    return declared_keys(entry, words)
