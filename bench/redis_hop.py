"""What a Redis command costs at a replica that does not decide, among three."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from dataclasses import replace

from .load import Order, Outcome
from .observing import median
from .processes import Node, RunFailed, Sandbox
from .report import Row, row
from .wire import Address

_MASTER = b"SENTINEL GET-MASTER-ADDR-BY-NAME kvs\r\n"


def measure_hop(sandbox: Sandbox, *, turns: int, seconds: float) -> Iterator[Row]:
    """Load the replica that decides and another one in turns."""
    view, ports = sandbox.addresses(3), sandbox.addresses(3)
    nodes = [
        Node(
            sandbox,
            address,
            sandbox.directory / str(address.port),
            view=view,
            replicas=3,
            settings={"KVS_REDIS_LISTEN": port.name},
        ).start()
        for address, port in zip(view, ports, strict=True)
    ]
    for node in nodes:
        node.until_serving()
    first = _find_master(ports[0])
    pair = next(port for port in ports if port != first), first
    pids = [node.pid for node in nodes]
    # SET first, so that GET finds values.
    for command, kind in ("SET", "Redis PUT"), ("GET", "Redis GET"):
        for connections in 32, 1:
            order = Order(
                address=first,
                pids=pids,
                kind=kind,
                keys=500,
                seconds=seconds,
                connections=connections,
            )
            outcomes = [
                [
                    sandbox.load(replace(order, address=port, seed=turn))()
                    for port in pair
                ]
                for turn in range(turns)
            ]
            yield _row(command, connections, outcomes)
    for node in nodes:
        node.stop()


def _find_master(address: Address) -> Address:
    with socket.create_connection(address) as line, line.makefile("rb") as reply:
        line.sendall(_MASTER)
        _, _, host, _, port = [reply.readline().strip() for _ in range(5)]
    return Address(host.decode(), int(port))


def _row(command: str, connections: int, pairs: list[list[Outcome]]) -> Row:
    sides = list(zip(*pairs, strict=True))
    if failed := {s for side in sides for one in side for s in one.statuses} - {
        "200",
        "404",
    }:
        raise RunFailed(f"{command} among three replicas: statuses {failed}")
    ratios = [hop.cpu_us / direct.cpu_us for hop, direct in pairs]
    spent = [median([one.cpu_us for one in side]) for side in sides]
    waited = [median([one.p50_ms for one in side]) for side in sides]
    return row(
        f"redis.hop_{command.lower()}_{connections}",
        f"CPU of a {command} at another replica, connections: {connections}",
        median(ratios),
        unit=" x at the deciding one",
        besides=(
            f"{spent[0]:.0f} us against {spent[1]:.0f} us; median "
            f"{waited[0]:.2f} ms against {waited[1]:.2f} ms"
        ),
        samples={"ratios": ratios},
    )
