"""
The commands by which clients of Redis Cluster find a master.

Each group appears as a shard.  A cluster without groups appears as one shard with all
slots.

Rules: R23, the primary; G7, Redis Cluster.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from hashlib import blake2b
from itertools import starmap
from typing import NamedTuple

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.replies import OK, RedisError, Reply, Verbatim
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import CUT_OFF
from twisted_kvs.resp.client import RedisClient
from twisted_kvs.resp.topology.shards import Shard
from twisted_kvs.slots import SLOTS, WHOLE, SlotRange, slot_of

_PROBES_FOR_CLUSTER = re.compile(rb"SE\.Redis.*|rueidis|valkey").fullmatch
"""
Matches the libraries that ask every server whether it is a cluster.  If it is, they
refuse databases and commands with keys of several slots, which their applications may
need.  So CLUSTER answers them only if there are several groups.
"""


class ShardNode(NamedTuple):
    """A node as cluster clients know it."""

    host: bytes
    port: int
    id: bytes


class DescribedShard(NamedTuple):
    """A group as cluster clients know it: its slot range and its nodes."""

    first: int
    last: int
    """The last slot of the group's range, inclusive."""
    nodes: list[ShardNode]
    """The nodes of the group, the master first."""


def _id_of(name: Name, slot_range: SlotRange) -> bytes:
    """Return a Redis Cluster node id: 40 hex digits that survive a restart."""
    text = name if slot_range == WHOLE else f"{name} {slot_range.label}"
    return blake2b(text.encode(), digest_size=20).hexdigest().encode()


def _own_id(client: RedisClient) -> bytes:
    return _id_of(client.shared.node.me, client.shared.topology.shards.slot_range)


def _describe(slot_range: SlotRange, shard: Shard) -> DescribedShard:
    nodes = [
        ShardNode(host.encode(), port, _id_of(name, slot_range))
        for name, (host, port) in shard.items()
    ]
    return DescribedShard(slot_range.slots[0], slot_range.slots[-1], nodes)


def _slots(client: RedisClient, shards: list[DescribedShard]) -> Reply:
    def fields(node: ShardNode) -> Reply:
        return [*node, {}]

    return [[first, last, *map(fields, nodes)] for first, last, nodes in shards]


def _shards(client: RedisClient, shards: list[DescribedShard]) -> Reply:
    own = client.shared.topology.master.own
    # This node's kinds of port hold for all listed nodes: a node is listed only if it
    # offers TLS and plain text wherever this node does.
    ports = [b"port"] * own.plain + [b"tls-port"] * own.tls

    def fields(index: int, node: ShardNode) -> Reply:
        return {
            b"id": node.id,
            **dict.fromkeys(ports, node.port),
            b"ip": node.host,
            b"endpoint": node.host,
            b"role": b"replica" if index else b"master",
            # Report 1: clients may take a replica with offset 0 for empty.
            b"replication-offset": 1,
            b"health": b"online",
        }

    return [
        {b"slots": [first, last], b"nodes": [*starmap(fields, enumerate(nodes))]}
        for first, last, nodes in shards
    ]


def _nodes(client: RedisClient, shards: list[DescribedShard]) -> Reply:
    own_id, lines = _own_id(client), []
    for first, last, nodes in shards:
        for index, (host, port, node_id) in enumerate(nodes):
            flags = b"myself," if node_id == own_id else b""
            role = b"slave " + nodes[0].id if index else b"master -"
            slots = b"" if index else b" %d-%d" % (first, last)
            # There is no cluster bus, whose port would follow the @.
            lines.append(
                b"%b %b:%d@0 %b%b 0 0 1 connected%b\n"
                % (node_id, host, port, flags, role, slots)
            )
    return Verbatim(b"".join(lines))


def _state(client: RedisClient, shards: list[DescribedShard]) -> Reply:
    fields = {
        "state": "ok",
        "slots_assigned": SLOTS,
        "slots_ok": SLOTS,
        "slots_pfail": 0,
        "slots_fail": 0,
        "known_nodes": sum(len(shard.nodes) for shard in shards),
        "size": len(shards),
        "current_epoch": 1,
        "my_epoch": 1,
    }
    lines = [f"cluster_{name}:{value}\r\n" for name, value in fields.items()]
    return Verbatim("".join(lines).encode())


_DESCRIPTIONS: dict[bytes, Callable[[RedisClient, list[DescribedShard]], Reply]] = {
    b"SLOTS": _slots,
    b"SHARDS": _shards,
    b"NODES": _nodes,
    b"INFO": _state,
}


async def cluster(client: RedisClient, args: Args) -> Reply:
    """CLUSTER: describe the slots and nodes, as a node of Redis Cluster does."""
    shared, groups = client.shared, client.shared.topology.shards.slot_range.groups
    if groups == 1 and _PROBES_FOR_CLUSTER(client.library.get(b"lib-name", b"")):
        raise RedisError("ERR This instance has cluster support disabled")
    match args.take().upper(), args.rest():
        case b"KEYSLOT", [key]:
            return slot_of(key)
        case b"MYID", []:
            return _own_id(client)
        case word, [] if word in _DESCRIPTIONS:
            if obstacle := shared.topology.master.obstacle():
                raise RedisError(f"CLUSTERDOWN {obstacle}; ask another node")
            if shared.topology.fallback.turns_away(client.number, client.address):
                raise RedisError(f"CLUSTERDOWN {CUT_OFF}")
            shards = await shared.topology.shards.describe(client.own_address)
            described = list(map(_describe, SlotRange.all_of(groups), shards))
            return _DESCRIPTIONS[word](client, described)
    raise RedisError(
        "ERR this form of CLUSTER is not supported: expected SLOTS, SHARDS, NODES, "
        "INFO, MYID or KEYSLOT key; kvs add and kvs remove change the members"
    )


def asking(client: RedisClient, args: Args) -> Reply:
    """ASKING: do nothing, since no slot is ever migrating to another group."""
    return OK
