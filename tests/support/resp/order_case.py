"""Simulated clusters for tests of the order of commands, and of failovers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)

NODES = range(4)


class OrderCase(RedisCase):
    """Three replicas and a proxy, with a client at each."""

    def setUp(self) -> None:
        self.begin()

    def begin(self, **tuned: Any) -> None:
        """Start the cluster, and let each client send its first command."""
        self.start(**tuned)
        self.cluster.advance(2)
        self.lines = [self.connect(at) for at in NODES]
        self.everywhere("GET", "k")
        self.first = self.names.index(self.node(3).primary_order.queue()[0])
        self.other = (self.first + 1) % 3

    def everywhere(self, *command: str) -> list[object]:
        """Ask all nodes, one after the other."""
        return [line.ask(*command) for line in self.lines]

    def forwarded(self) -> int:
        """Return how many requests nodes have sent to each other."""
        return sum(self.cluster.network.forwards.values())

    def pipeline(self, line: SimulatedRedisClient, *commands: str) -> list[object]:
        """Send commands at once, and return their replies."""
        line.write(b"".join([encode_command(*one.split()) for one in commands]))
        self.cluster.advance(0.5)
        return line.received()


class FailoverCase(OrderCase):
    """Three replicas and a proxy, with a client at each."""

    def process(self, at: int) -> Process:
        process = self.cluster.process(self.node(at))
        assert process is not None
        return process

    def primaries(self) -> list[int]:
        """List the running nodes that act as the primary."""
        running = [at for at in NODES if self.names[at] in self.cluster.nodes]
        return [at for at in running if self.node(at).primary_order.is_primary]

    def hold_pushes(self, at: int) -> None:
        """Let a node keep its writes to itself, until others ask for them."""
        self.patch(self.node(at).replication.pushes, "_send_next", lambda *_: None)

    def count_during(self, change: Callable[[], object], *, without: int) -> None:
        """Check that clients of the other nodes get each number once, and no error."""
        lines = [self.lines[at] for at in NODES if at != without]
        numbers: list[object] = []
        waiting: set[SimulatedRedisClient] = set()

        def count(again: bool) -> bool:
            self.assertLessEqual(len(self.primaries()), 1)
            for line in lines:
                if replies := line.received():
                    numbers.extend(replies)
                    waiting.remove(line)
                if again and line not in waiting:
                    waiting.add(line)
                    line.send("INCR", f"n{without}")
            return not waiting

        self.cluster.advance(0.02, until=lambda: count(again=True))
        change()
        self.cluster.advance(0.3, until=lambda: count(again=True))
        self.cluster.advance(1, until=lambda: count(again=False))
        self.assertCountEqual(numbers, range(1, len(numbers) + 1))
        self.assertGreater(len(numbers), 20)
