"""
No increment is lost and none counts twice, while real nodes are killed and cut off.
"""

from __future__ import annotations

import contextlib
import socket
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from queue import Empty, SimpleQueue

from twisted_kvs.simulation.world.redis_client import encode_command

from .asking import status
from .cutting import CuttableCase
from .harness import NodeProcess, free_names, wait_serving, wait_until
from .redis_servers import REPLY_S, Address

CONNECTIONS = 4
ROUND_S = 300.0


@dataclass
class Counting:
    """The clients of one node."""

    address: Address
    outcomes: list[str] = field(default_factory=list)
    _left: SimpleQueue[None] = field(default_factory=SimpleQueue)

    def give(self, count: int) -> None:
        for _ in range(count):
            self._left.put(None)

    def work(self) -> None:
        """Send increments until none is left; connect again if the node is killed."""
        with contextlib.suppress(Empty):
            while True:
                line = wait_until("the node listens", self._connect, ROUND_S)
                with line, line.makefile("rb") as replies:
                    reply = b"none yet"
                    while reply:
                        self._left.get_nowait()
                        reply = b""
                        with contextlib.suppress(ConnectionError):
                            line.sendall(encode_command("INCR", "hits"))
                            reply = replies.readline()
                        self.outcomes.append(_outcome(reply))

    def _connect(self) -> socket.socket:
        return socket.create_connection(self.address, REPLY_S)

    def shown(self) -> bytes:
        """Return the number in the node's own store."""
        with self._connect() as line, line.makefile("rb") as replies:
            line.sendall(encode_command("READONLY") + encode_command("GET", "hits"))
            replies.readline()
            head = replies.readline()
            return replies.readline() if head[1:2].isdigit() else head


def _outcome(reply: bytes) -> str:
    if reply.startswith(b":"):
        return "acknowledged"
    return reply.split()[0][1:].decode() if reply else "no reply"


class CountingTests(CuttableCase):
    """Clients of three replicas increment one key."""

    def test_some(self) -> None:
        """The primary is cut off once, and killed once."""
        self.count(150, [("cut", 0), ("kill", 0)])

    def test_many(self) -> None:
        """Each node gets 10,000 increments; each is cut off, killed, and both."""
        faults = [(fault, at) for fault in ("cut", "kill", "both") for at in range(3)]
        self.count(1000, [*faults, ("cut", 0)])

    def count(self, per_round: int, rounds: list[tuple[str, int]]) -> None:
        """Let clients count during each fault, and check the sum."""
        clients = [*map(Counting, self.start_cuttable(free_names(3)))]
        for fault, at in rounds:
            for node in self.nodes:
                node.ready()
                wait_serving(node.name)
            self.count_during(fault, self.nodes[at], clients, per_round)

        def agreed() -> bytes | None:
            vectors = [status(node.name)["version_vector"] for node in self.nodes]
            shown = {one.shown() for one in clients}
            is_equal = vectors.count(vectors[0]) == len(vectors) and len(shown) == 1
            return shown.pop() if is_equal else None

        total = int(wait_until("all nodes show the same number", agreed, ROUND_S))
        seen = Counter(outcome for one in clients for outcome in one.outcomes)
        print(f"the counter is {total} after {dict(seen)}")
        least, unsure = seen["acknowledged"], seen["UNKNOWN"] + seen["no reply"]
        self.assertTrue(least <= total <= least + unsure, (total, seen))
        self.assertEqual(least + unsure + seen["TRYAGAIN"], 3 * per_round * len(rounds))
        self.assertGreater(least, seen.total() / 2)

    def count_during(
        self, fault: str, node: NodeProcess, clients: list[Counting], count: int
    ) -> None:
        """Begin a fault after a sixth of the increments, and end it after half."""
        before = sum(len(one.outcomes) for one in clients)

        def wait_for(share: float) -> None:
            goal = before + share * count * len(clients)
            wait_until(
                "the clients go on",
                lambda: sum(len(one.outcomes) for one in clients) >= goal,
                ROUND_S,
            )

        for one in clients:
            one.give(count)
        with ThreadPoolExecutor(CONNECTIONS * len(clients)) as pool:
            working = [pool.submit(one.work) for one in clients * CONNECTIONS]
            wait_for(1 / 6)
            if fault != "kill":
                self.cut_off(node)
                wait_for(1 / 3)
            if fault != "cut":
                self.kill(node)
            wait_for(1 / 2)
            if fault != "cut":
                self.start(node)
            self.cut_off(None)
            for one_of_them in working:
                one_of_them.result()
