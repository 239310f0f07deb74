"""Chooses the ports and settings of the nodes of ``kvs demo``."""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import chain, islice, takewhile
from pathlib import Path

from twisted_kvs.client.connections.nodes import NODES_DEFAULT
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.keys.link_rules import LinkRules

from .children import DISTANT, NodePlan

HOST = "127.0.0.1"
SITES = "london", "boston"
SHOPS = tuple(
    LinkRules(name, ("price:",), ("sale:",), ("orders",), ("jobs",))
    for name in ("shop1", "shop2")
)
"""The shops of ``kvs demo --shops``."""
PORT_SHIFT_MAX = 1000
"""How many ports away from the usual ones the demo looks for free ports."""
PORT_MAX = 65535


@dataclass(frozen=True, slots=True, kw_only=True)
class DemoPlan:
    """The options of ``kvs demo``: numbers of nodes and replicas, ports, directory."""

    nodes: int
    replicas: int
    port: int
    """The HTTP port of the first node; the other nodes and the web page follow."""
    may_move: bool = False
    """Whether the demo may take the next free ports if one of its ports is in use."""
    directory: Path | None
    """The directory for data and logs; None: a temporary one."""
    http_ports: tuple[int, ...] = ()
    """The HTTP port of each node, if these do not follow ``port``."""
    redis_ports: tuple[int, ...] = ()
    """The Redis port of each node; ``find_ports`` chooses them."""
    has_sites: bool = False
    """Whether each half of the nodes is a site."""
    shops: tuple[LinkRules, ...] = ()
    """The shops that node 1 and the later nodes are; node 0 is then head office."""
    is_in_memory: bool = False
    """Whether the nodes have no data directories."""

    @property
    def page_port(self) -> int:
        return self.port + self.nodes


def node_plans(plan: DemoPlan, directory: Path) -> list[NodePlan]:
    """Return the settings of each demo node; data and logs are in ``directory``."""
    ports = plan.http_ports or range(plan.port, plan.port + plan.nodes)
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
                "KVS_DATA_DIR": "" if plan.is_in_memory else str(directory / str(port)),
                "KVS_DRAIN_S": "0",
                **(_site_settings(port, ports) if plan.has_sites else {}),
                **(_shop_settings(plan, number, port, directory) if plan.shops else {}),
            },
            log=directory / f"{port}.log",
        )
        for number, (port, redis_port) in enumerate(
            zip(ports, plan.redis_ports, strict=True)
        )
    ]


def _site_settings(port: int, ports: Sequence[int]) -> dict[str, str]:
    sites = {one: SITES[2 * n // len(ports)] for n, one in enumerate(ports)}
    distant = [f"{HOST}:{one}" for one in ports if sites[one] != sites[port]]
    return {
        "KVS_SITE": sites[port],
        "KVS_LOCAL_KEYS": ",".join(f"{site}:*" for site in SITES),
        DISTANT: " ".join(distant),
    }


def _shop_settings(
    plan: DemoPlan, number: int, port: int, directory: Path
) -> dict[str, str]:
    file = directory / f"{plan.shops[number - 1].name}.link"
    link = {"KVS_LINK": str(file)} if number else {}
    return {"K": "1", "VIEW": f"{HOST}:{port}", **link}


def used_port(plan: DemoPlan, *, is_free: Callable[[int], bool]) -> int | None:
    """Return the first port of the demo's nodes or web page that is in use, or None."""
    ports = range(plan.port, plan.page_port + 1)
    return next((port for port in ports if not is_free(port)), None)


def find_ports(plan: DemoPlan, *, is_free: Callable[[int], bool]) -> DemoPlan:
    """
    Return the demo's plan with free ports, shifted if that is needed and allowed.

    The Redis ports are always the next free ones after the port of the web page.  A
    Redis port that is in use never shifts the HTTP ports, since scripts and data
    directories rely on those.

    :raises BadConfiguration: if a port is in use.
    """
    new_plan = plan
    while used := used_port(new_plan, is_free=is_free):
        new_plan = replace(new_plan, port=used + 1)
        if not plan.may_move or new_plan.port > plan.port + PORT_SHIFT_MAX:
            raise BadConfiguration(
                f"another program listens on {HOST}:{used}; choose another first port "
                "with --port"
            )
    above = range(new_plan.page_port + 1, PORT_MAX + 1)[:PORT_SHIFT_MAX]
    below = range(new_plan.port - 1, 0, -1)[:PORT_SHIFT_MAX]
    free = tuple(islice(filter(is_free, chain(above, below)), plan.nodes))
    if len(free) < plan.nodes:
        raise BadConfiguration(
            f"no ports near {new_plan.port} are free for Redis clients; choose another "
            "first port with --port"
        )
    return replace(new_plan, redis_ports=free)


def is_default_cluster(plan: DemoPlan, *, is_free: Callable[[int], bool]) -> bool:
    """Whether ``kvs`` commands without ``--node`` will reach this demo."""
    ports = [int(name.rpartition(":")[2]) for name in NODES_DEFAULT.split(",")]
    before = takewhile(lambda port: port != plan.port, ports)
    return plan.port in ports and all(map(is_free, before))


def can_listen(port: int) -> bool:
    """Return whether a node could listen on a port of ``HOST`` now."""
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        # Set this as the node does, so that a port that was just closed counts as free.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
            probe.listen(1)
        except OSError:
            return False
    return True
