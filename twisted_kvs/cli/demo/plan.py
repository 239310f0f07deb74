"""The nodes of ``kvs demo``, and their ports."""

from __future__ import annotations

import socket
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import chain, islice, takewhile
from pathlib import Path

from twisted_kvs.client.nodes import NODES_DEFAULT
from twisted_kvs.core.errors import BadConfiguration

from .children import NodePlan

HOST = "127.0.0.1"
MOVE_MAX = 1000
"""How far from the usual ports free ones are looked for."""
PORT_MAX = 65535


@dataclass(frozen=True, slots=True, kw_only=True)
class DemoPlan:
    """What the demo is to run."""

    nodes: int
    replicas: int
    port: int
    """Of the first node; the others take the next ones, then the page."""
    may_move: bool = False
    """Whether it takes the next free ports if one of these is in use."""
    directory: Path | None
    """Of data and logs; None: one that is removed at the end."""
    redis_ports: tuple[int, ...] = ()
    """One for each node; ``find_ports`` chooses them."""

    @property
    def page_port(self) -> int:
        """Serves the page, and takes orders."""
        return self.port + self.nodes


def node_plans(plan: DemoPlan, directory: Path) -> list[NodePlan]:
    """Say how each node is started; data and logs are in ``directory``."""
    ports = range(plan.port, plan.port + plan.nodes)
    view = ",".join(f"{HOST}:{port}" for port in ports)
    return [
        NodePlan(
            number=number,
            name=f"{HOST}:{port}",
            port=port,
            redis_port=redis_port,
            settings={
                "K": str(plan.replicas),
                "VIEW": view,
                "IPPORT": f"{HOST}:{port}",
                "KVS_REDIS_LISTEN": f"tcp:{redis_port}:interface={HOST}",
                "KVS_DATA_DIR": str(directory / str(port)),
                "KVS_DRAIN_S": "0",
            },
            log=directory / f"{port}.log",
        )
        for number, (port, redis_port) in enumerate(
            zip(ports, plan.redis_ports, strict=True)
        )
    ]


def taken_port(plan: DemoPlan, *, is_free: Callable[[int], bool]) -> int | None:
    """Return the first port of a node or the page that is in use, or None."""
    ports = range(plan.port, plan.page_port + 1)
    return next((port for port in ports if not is_free(port)), None)


def find_ports(plan: DemoPlan, *, is_free: Callable[[int], bool]) -> DemoPlan:
    """
    Return the plan, with the next free ports if it may move and needs to.

    Redis clients always get the next free ports after the page.  These never move the
    nodes, whose addresses scripts and data directories rely on.

    :raises BadConfiguration: if a port is in use.
    """
    found = plan
    while taken := taken_port(found, is_free=is_free):
        found = replace(found, port=taken + 1)
        if not plan.may_move or found.port > plan.port + MOVE_MAX:
            raise BadConfiguration(
                f"another program listens on {HOST}:{taken}; choose another first port "
                "with --port"
            )
    above = range(found.page_port + 1, PORT_MAX + 1)[:MOVE_MAX]
    below = range(found.port - 1, 0, -1)[:MOVE_MAX]
    free = tuple(islice(filter(is_free, chain(above, below)), plan.nodes))
    if len(free) < plan.nodes:
        raise BadConfiguration(
            f"no ports near {found.port} are free for Redis clients; choose another "
            "first port with --port"
        )
    return replace(found, redis_ports=free)


def is_asked(plan: DemoPlan, *, is_free: Callable[[int], bool]) -> bool:
    """Whether ``kvs`` will ask this demo if no node is named."""
    ports = [int(name.rpartition(":")[2]) for name in NODES_DEFAULT.split(",")]
    before = takewhile(lambda port: port != plan.port, ports)
    return plan.port in ports and all(map(is_free, before))


def can_listen(port: int) -> bool:
    """Return whether a node could listen on a port of ``HOST`` now."""
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        # As the node will: a port that was just closed counts as free.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
            probe.listen(1)
        except OSError:
            return False
    return True
