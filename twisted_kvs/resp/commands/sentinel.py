"""
SENTINEL and ROLE, by which Sentinel clients find a master.

Every member takes all commands, so any member can be named as the master.  The replies
list no replicas and no other Sentinels, because a client might be unable to reach their
addresses.
"""

from __future__ import annotations

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.replies import (
    NoArray,
    RedisError,
    Reply,
)
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import CUT_OFF, NotServing
from twisted_kvs.resp.client import RedisClient
from twisted_kvs.resp.topology.master import SERVICE, Address


def _describe(client: RedisClient, name: Name, address: Address) -> Reply:
    node, (host, port) = client.shared.node, address
    fields = {
        "name": SERVICE.decode(),
        "ip": host,
        "port": port,
        "runid": f"{node.peers.boot_id(name):040x}",
        "flags": "master",
        "link-pending-commands": 0,
        "link-refcount": 1,
        "last-ping-sent": 0,
        "last-ok-ping-reply": 0,
        "last-ping-reply": 0,
        "down-after-milliseconds": 3000,
        "info-refresh": 0,
        "role-reported": "master",
        "role-reported-time": 0,
        "config-epoch": 0,
        "num-slaves": 0,
        "num-other-sentinels": 0,
        "quorum": 1,
        "failover-timeout": 0,
        "parallel-syncs": 1,
    }
    return {name.encode(): str(value).encode() for name, value in fields.items()}


async def _find(client: RedisClient) -> tuple[Name, Address] | None:
    topology = client.shared.topology
    if topology.fallback.turns_away(client.number, client.address):
        return None
    return await topology.master.find(client.own_address)


async def sentinel(client: RedisClient, args: Args) -> Reply:
    """SENTINEL: name the master, as a Redis Sentinel does; refused with groups."""
    topology = client.shared.topology
    master, groups = topology.master, topology.shards.slot_range.groups
    if groups > 1:
        raise RedisError(
            f"ERR SENTINEL is not supported: the keys are divided among {groups} "
            "groups, so no master has all of them; use a client for Redis Cluster"
        )
    match args.take().upper(), args.rest():
        case b"GET-MASTER-ADDR-BY-NAME", [name]:
            found = await _find(client) if name == SERVICE else None
            if found is None:
                return NoArray()
            _, (host, port) = found
            return [host.encode(), b"%d" % port]
        case b"MASTERS", []:
            # Never fail: after an error, some clients ask no other Sentinel.
            found = await _find(client)
            return [_describe(client, *found)] if found else []
        case b"MASTER", [name] if name == SERVICE:
            if found := await _find(client):
                return _describe(client, *found)
            obstacle = master.obstacle()
            raise NotServing(f"{obstacle}; ask another node" if obstacle else CUT_OFF)
        case ((b"SLAVES" | b"REPLICAS" | b"SENTINELS"), [name]) if name == SERVICE:
            return []
    raise RedisError(f"ERR expected a question about the master {SERVICE.decode()}")


def role(client: RedisClient, args: Args) -> Reply:
    """ROLE: report a master without replicas, or a replica without a master."""
    if client.shared.topology.is_master:
        return [b"master", 0, []]
    return [b"slave", b"?", 0, b"connect", -1]
