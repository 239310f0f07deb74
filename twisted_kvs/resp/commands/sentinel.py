"""
The commands by which clients find a node that lives, as if they asked a Sentinel.

Each node is the master.  So a client that has all nodes as its sentinels uses the first
one that lives, and another one when that dies.
"""

from __future__ import annotations

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.replies import (
    NoArray,
    RedisError,
    Reply,
)
from twisted_kvs.core.errors import NotServing
from twisted_kvs.resp.client import RedisClient

MASTER = b"kvs"
"""The name of the service for clients that ask a Sentinel."""


def _obstacle(client: RedisClient) -> str | None:
    return client.shared.node.obstacle(draining=client.shared.state.draining)


def _master(client: RedisClient) -> Reply:
    if obstacle := _obstacle(client):
        raise NotServing(f"{obstacle}; ask another node")
    host, port = client.own_address
    fields = {
        "name": MASTER.decode(),
        "ip": host,
        "port": port,
        "runid": f"{client.shared.node.runtime.boot_id:040x}",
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


def sentinel(client: RedisClient, args: Args) -> Reply:
    """Answer as a Sentinel that has this node as its master."""
    match args.take().upper(), args.rest():
        case b"GET-MASTER-ADDR-BY-NAME", [name]:
            if name != MASTER or _obstacle(client):
                return NoArray()
            host, port = client.own_address
            return [host.encode(), b"%d" % port]
        case b"MASTERS", []:
            return [_master(client)]
        case b"MASTER", [name] if name == MASTER:
            return _master(client)
        case ((b"SLAVES" | b"REPLICAS" | b"SENTINELS"), [name]) if name == MASTER:
            return []
    raise RedisError(f"ERR expected a question about the master {MASTER.decode()}")


def role(client: RedisClient, args: Args) -> Reply:
    """Return the role of the node: a master without replicas."""
    return [b"master", 0, []]
