"""
What nodes are compared with: etcd and Redis, if installed, and the last release.

By default both sync a write to disk before they answer it, like a node.
"""

from __future__ import annotations

import json
from base64 import b64encode
from contextlib import closing
from itertools import chain
from pathlib import Path
from shutil import unpack_archive

from tests.process.harness import PROJECT
from twisted_kvs.core.formats.protocol import LAST_RELEASE

from .load import key_batches
from .processes import READY_S, Installation, Node, Sandbox
from .wire import JSON, RedisLine, http_request, pipeline

ETCD_WRITES_MAX = 128
"""In one transaction, by default."""


def etcd_get(key: str, value: str) -> bytes:
    """Return a read for etcd's JSON gateway."""
    return _etcd_request("kv/range", key=key)


def etcd_put(key: str, value: str) -> bytes:
    """Return a write for etcd's JSON gateway."""
    return _etcd_request("kv/put", key=key, value=value)


def _etcd_request(call: str, **arguments: str) -> bytes:
    return _etcd_post(call, _encoded(**arguments))


def _encoded(**arguments: str) -> dict[str, str]:
    return {name: b64encode(x.encode()).decode() for name, x in arguments.items()}


def _etcd_post(call: str, body: object) -> bytes:
    return http_request("POST", f"/v3/{call}", json.dumps(body).encode(), JSON)


def start_etcd(sandbox: Sandbox, members: int, *, keys: int) -> list[Node]:
    """Start etcd with the keys of ``fill``; return its members, the leader first."""
    clients, peers = sandbox.addresses(members), sandbox.addresses(members)
    cluster = ",".join(f"{peer.port}=http://{peer.name}" for peer in peers)
    nodes = []
    for client, peer in zip(clients, peers, strict=True):
        options = {
            "name": peer.port,
            "data-dir": sandbox.directory / f"etcd-{peer.port}",
            "listen-client-urls": f"http://{client.name}",
            "advertise-client-urls": f"http://{client.name}",
            "listen-peer-urls": f"http://{peer.name}",
            "initial-advertise-peer-urls": f"http://{peer.name}",
            "initial-cluster": cluster,
        }
        arguments = [f"--{name}={value}" for name, value in options.items()]
        nodes.append(Node(sandbox, client, None).start_other("etcd", arguments))
    leads = {node.address: _leads(node) for node in nodes}
    nodes.sort(key=lambda node: not leads[node.address])
    with nodes[0].client() as leader:
        for batch in key_batches(keys, ETCD_WRITES_MAX):
            puts = [{"request_put": _encoded(key=k, value=v)} for k, v in batch]
            leader.succeed(_etcd_post("kv/txn", {"success": puts}))
    return nodes


def release_wheel() -> Path:
    """Return the wheel of the last release."""
    [wheel] = PROJECT.glob("tests/releases/*/*.whl")
    return wheel


def unpack_release(sandbox: Sandbox) -> Installation:
    """Unpack the last release into a sandbox."""
    unpack_archive(release_wheel(), release := sandbox.directory / LAST_RELEASE, "zip")
    return Installation(LAST_RELEASE, release)


def installation_of(sandbox: Sandbox, against: Path) -> Installation:
    """Prepare what ``--against`` names: a checkout, the wheel, or an interpreter."""
    if against.is_dir():
        return Installation(against.name, against)
    if against == release_wheel():
        return unpack_release(sandbox)
    asked = sandbox.spawn(["--version"], program=str(against), piped=True)
    version = sandbox.output(asked, READY_S).decode().strip()
    return Installation(version, python=str(against))


def start_redis(
    sandbox: Sandbox, appendfsync: str = "always", *, keys: int = 0
) -> Node:
    """Start one Redis with an append-only file, and the keys of ``fill``."""
    address = sandbox.address()
    node = Node(sandbox, address, None, redis=address)
    directory = sandbox.directory / f"redis-{address.port}"
    directory.mkdir()
    options = {
        "bind": node.address.host,
        "port": str(node.address.port),
        "dir": str(directory),
        "save": "",
        "appendonly": "yes",
        "appendfsync": appendfsync,
    }
    arguments = [
        word for name, value in options.items() for word in (f"--{name}", value)
    ]
    node.start_other("redis-server", arguments)

    def ping() -> list[bytes]:
        with closing(RedisLine(address)) as line:
            return line.succeed(pipeline(["PING"]), 1)

    node.until("first answer", ping)
    with closing(RedisLine(address)) as line:
        for batch in key_batches(keys, 500):
            line.call("MSET", *chain.from_iterable(batch))
    return node


def _leads(node: Node) -> bool:
    """Wait until a member knows the leader; return whether it is this one."""
    with node.client() as client:

        def leads() -> bool | None:
            answer = client.ask(_etcd_request("maintenance/status"))
            found = json.loads(answer.body)
            if not int(found.get("leader", 0)):
                return None
            return bool(found["leader"] == found["header"]["member_id"])

        return node.until("leader", leads)[1]
