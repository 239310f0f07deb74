"""
The commands by which clients of Redis Cluster find a master (R23).

The nodes appear as one shard that has all slots.  Each of them takes all commands
(R30), so no client is ever redirected, and a command may name keys of several slots.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from hashlib import blake2b
from typing import NamedTuple

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.replies import OK, RedisError, Reply, Verbatim
from twisted_kvs.core.causality import Name
from twisted_kvs.resp.client import RedisClient
from twisted_kvs.slots import SLOTS, slot_of

_PROBING = re.compile(rb"SE\.Redis.*|rueidis|valkey").fullmatch
"""Libraries that ask every server whether it is a cluster.  If it is, they refuse
databases and commands with keys of several slots, which their applications may use."""


class ShardNode(NamedTuple):
    """A node as cluster clients know it."""

    host: bytes
    port: int
    id: bytes


def _id_of(name: Name) -> bytes:
    """Return 40 hexadecimal digits that stay the same when the node restarts."""
    return blake2b(name.encode(), digest_size=20).hexdigest().encode()


def _slots(client: RedisClient, nodes: list[ShardNode]) -> Reply:
    described: list[Reply] = [[*node, {}] for node in nodes]
    return [[0, SLOTS - 1, *described]]


def _shards(client: RedisClient, nodes: list[ShardNode]) -> Reply:
    own = client.shared.master.own
    # Other nodes are listed only if they speak what this one does.
    ports = [b"port"] * own.plain + [b"tls-port"] * own.tls
    described: list[Reply] = [
        {
            b"id": node.id,
            **dict.fromkeys(ports, node.port),
            b"ip": node.host,
            b"endpoint": node.host,
            b"role": b"replica" if place else b"master",
            # Clients may take a replica with the offset 0 for an empty one.
            b"replication-offset": 1,
            b"health": b"online",
        }
        for place, node in enumerate(nodes)
    ]
    return [{b"slots": [0, SLOTS - 1], b"nodes": described}]


def _nodes(client: RedisClient, nodes: list[ShardNode]) -> Reply:
    own_id, lines = _id_of(client.shared.node.me), []
    for place, (host, port, node_id) in enumerate(nodes):
        flags = b"myself," if node_id == own_id else b""
        role = b"slave " + nodes[0].id if place else b"master -"
        slots = b"" if place else b" 0-%d" % (SLOTS - 1)
        # There is no cluster bus, whose port would follow the @.
        lines.append(
            b"%b %b:%d@0 %b%b 0 0 1 connected%b\n"
            % (node_id, host, port, flags, role, slots)
        )
    return Verbatim(b"".join(lines))


def _state(client: RedisClient, nodes: list[ShardNode]) -> Reply:
    fields = {
        "state": "ok",
        "slots_assigned": SLOTS,
        "slots_ok": SLOTS,
        "slots_pfail": 0,
        "slots_fail": 0,
        "known_nodes": len(nodes),
        "size": 1,
        "current_epoch": 1,
        "my_epoch": 1,
    }
    lines = [f"cluster_{name}:{value}\r\n" for name, value in fields.items()]
    return Verbatim("".join(lines).encode())


_DESCRIPTIONS: dict[bytes, Callable[[RedisClient, list[ShardNode]], Reply]] = {
    b"SLOTS": _slots,
    b"SHARDS": _shards,
    b"NODES": _nodes,
    b"INFO": _state,
}


async def cluster(client: RedisClient, args: Args) -> Reply:
    """Answer as a node of Redis Cluster."""
    if _PROBING(client.library.get(b"lib-name", b"")):
        raise RedisError("ERR This instance has cluster support disabled")
    master = client.shared.master
    match args.take().upper(), args.rest():
        case b"KEYSLOT", [key]:
            return slot_of(key)
        case b"MYID", []:
            return _id_of(client.shared.node.me)
        case word, [] if word in _DESCRIPTIONS:
            if obstacle := master.obstacle():
                raise RedisError(f"CLUSTERDOWN {obstacle}; ask another node")
            shard = await master.shard(client.own_address)
            nodes = [
                ShardNode(host.encode(), port, _id_of(name))
                for name, (host, port) in shard.items()
            ]
            return _DESCRIPTIONS[word](client, nodes)
    raise RedisError(
        "ERR this form of CLUSTER is not supported: expected SLOTS, SHARDS, NODES, "
        "INFO, MYID or KEYSLOT key; kvs add and kvs remove change the members"
    )


def asking(client: RedisClient, args: Args) -> Reply:
    """Do nothing: this node takes the next command anyway."""
    return OK
