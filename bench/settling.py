"""Waits until nodes have finished the work that a large fill leaves behind."""

from __future__ import annotations

import time
from contextlib import closing

from .processes import Node, status
from .wire import RedisLine, pipeline

IDLE_CORES, IDLE_S = 0.1, 0.5
BUSY_S = 300.0
"""The longest wait for nodes to finish their work in the background."""
COMPACTED_S = 900.0


def settle(nodes: list[Node]) -> None:
    """Wait until three replicas have what the first has written, and are idle."""
    with closing(RedisLine(nodes[0].redis)) as line:
        while line.succeed(pipeline(["WAIT 2 1000"]), 1) != [b":2"]:
            for node in nodes:
                node.until_serving()
    wait_idle(nodes)


def wait_idle(nodes: list[Node]) -> None:
    """Wait until the nodes have compacted, and have built their summaries."""

    def is_idle() -> bool | None:
        before = sum(node.cpu_s() for node in nodes)
        time.sleep(IDLE_S)
        spent = sum(node.cpu_s() for node in nodes) - before
        return spent < IDLE_CORES * IDLE_S or None

    nodes[0].until("rest", is_idle, within_s=BUSY_S)


def until_compacted(node: Node) -> None:
    """Wait until a node has forgotten the pasts of all its writes."""
    with node.client() as client:

        def compacted() -> bool | None:
            found = status(client)
            return found.floor == found.version_vector or None

        node.until("end of compaction", compacted, within_s=COMPACTED_S, every_s=0.2)
