"""Real nodes whose links can be cut: those of ``kvs demo``."""

from __future__ import annotations

import os
from typing import Any

from .harness import NodeProcess, wait_serving
from .redis_servers import Address, RedisServersCase

CUTTABLE = ("-m", "twisted_kvs.cli.demo.node")


class CuttableCase(RedisServersCase):
    """Each node reads from its standard input whom it cannot reach."""

    def start_cuttable(self, names: list[str], **settings: Any) -> list[Address]:
        """Start a cluster, and return its ports for Redis clients."""
        ports = self.prepare_nodes(names, command=CUTTABLE, **settings)
        self.start_prepared()
        return ports

    def start_prepared(self) -> None:
        """Start the nodes that were prepared with the command ``CUTTABLE``."""
        self._orders: dict[NodeProcess, int] = {}
        self._alone: tuple[NodeProcess | None, ...] = ()
        self.addCleanup(self._kill_all)
        for node in self.nodes:
            self.start(node)
        for node in self.nodes:
            node.ready()
            wait_serving(node.name)

    def start(self, node: NodeProcess) -> None:
        """Start a node, with its links as they are now."""
        reading, self._orders[node] = os.pipe()
        node.start(stdin=reading)
        os.close(reading)
        self.cut_off(*self._alone)

    def kill(self, node: NodeProcess) -> None:
        """End a node as kill -9 does."""
        node.kill()
        os.close(self._orders.pop(node))

    def stop(self, node: NodeProcess) -> None:
        """End a node in order."""
        node.stop()
        os.close(self._orders.pop(node))

    def _kill_all(self) -> None:
        for node in list(self._orders):
            self.kill(node)

    def cut_off(self, *alone: NodeProcess | None) -> None:
        """Cut the links between some nodes and the others; None heals them."""
        self._alone = alone
        for node, end in self._orders.items():
            lost = [n.name for n in self.nodes if (n in alone) != (node in alone)]
            os.write(end, f"{' '.join(lost)}\n".encode())
