"""The commands by which clients and tools learn about the node."""

from __future__ import annotations

import os
from typing import Any

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.command import Command
from twisted_kvs.commands.globs import check_length, matcher
from twisted_kvs.commands.replies import (
    OK,
    RedisError,
    Reply,
    Status,
    Verbatim,
)
from twisted_kvs.resp.client import RedisClient

from .connection import VERSION

_CONFIG = {
    b"appendfsync": b"always",
    b"appendonly": b"yes",
    b"databases": b"1",
    b"maxmemory": b"0",
    b"maxmemory-policy": b"noeviction",
    b"notify-keyspace-events": b"KE$gx",
    b"save": b"",
    b"timeout": b"0",
}


def time(client: RedisClient, args: Args) -> Reply:
    """Return the time of the node: seconds, and microseconds."""
    seconds, micros = divmod(client.shared.node.runtime.wall_us(), 1_000_000)
    return [b"%d" % seconds, b"%d" % micros]


def info(client: RedisClient, args: Args) -> Reply:
    """Describe the node."""
    shared, node = client.shared, client.shared.node
    sections: dict[str, dict[str, object]] = {
        "server": {
            "redis_version": VERSION,
            "server_name": "twisted-kvs",
            "redis_mode": "standalone",
            "arch_bits": 64,
            "process_id": os.getpid(),
            "uptime_in_seconds": int(node.runtime.now() - shared.began),
        },
        "clients": {"connected_clients": len(shared.clients)},
        "persistence": {"loading": 0, "aof_enabled": 1},
        "stats": {
            "total_connections_received": shared.made,
            "total_commands_processed": sum(
                sum(kind.statuses.values())
                for kind in shared.state.requests.kinds.values()
            ),
        },
        "replication": {
            "role": "master" if shared.is_master else "slave",
            "connected_slaves": 0,
        },
        "cluster": {"cluster_enabled": 0},
    }
    wanted = {raw.decode("latin-1").lower() for raw in args.rest()}
    if wanted & {"all", "default", "everything"}:
        wanted = set()
    lines = []
    for title, fields in sections.items():
        if not wanted or title in wanted:
            lines += [f"# {title.capitalize()}"]
            lines += [f"{name}:{value}" for name, value in fields.items()] + [""]
    return Verbatim("\r\n".join(lines).encode())


def config(client: RedisClient, args: Args) -> Reply:
    """Show how a Redis would be configured that behaves like this node."""
    match args.take().upper(), args.rest():
        case b"GET", [_, *_] as patterns:
            check_length(sum(map(len, patterns)))
            wanted = [matcher(pattern.lower()) for pattern in set(patterns)]
            return {k: v for k, v in _CONFIG.items() if any(one(k) for one in wanted)}
        case b"SET", [option, _] if option.lower() == b"notify-keyspace-events":
            return OK
        case b"RESETSTAT", []:
            return OK
    raise RedisError(
        "ERR only CONFIG GET is supported; the node has options of its own"
    )


def command(client: RedisClient, args: Args) -> Reply:
    """Describe the commands."""
    names = client.shared.commands
    match args.take().upper() if args else b"INFO", args.rest():
        case b"COUNT", []:
            return len(names)
        case b"DOCS", _:
            return {}
        case b"LIST", []:
            return [name.lower() for name in names]
        case b"INFO", wanted:
            return [_describe(names.get(name.upper())) for name in wanted or names]
    raise RedisError("ERR unknown subcommand or wrong number of arguments")


def _describe(known: Command[Any, Any] | None) -> Reply:
    if known is None:
        return None
    flags: list[Reply] = []
    if known.keys:
        flags = [Status("write" if known.writes else "readonly")]
    places = known.keys or (0, 0, 0)
    return [known.name.encode(), known.arity, flags, *places, [], [], [], []]
