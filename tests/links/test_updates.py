"""Head office and a shop are updated node by node while their link carries data."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from threading import Event, Lock, Thread

from tests.process.harness import HERE, NodeProcess, free_names, start_all
from tests.process.released import unpack_wheel
from twisted_kvs.core.formats.protocol import PROTOCOL_MIN, PROTOCOL_VERSION

from .clusters import Cluster, ShopsCase, until

ROUNDS = 10
"""Rounds of writes that cross the link between two restarts, at least."""


class Trade:
    """A client of one end.  Each round writes a new key, and pushes its number."""

    def __init__(self, end: Cluster, prefix: str, queue: str) -> None:
        self._end, self._prefix, self._queue = end, prefix, queue
        self._clients = {
            node: end.connect(node, end.environ.get("KVS_TOKEN")) for node in end.nodes
        }
        self.turns = {node: Lock() for node in end.nodes}
        """The client avoids a node while its lock is held, as behind a balancer."""
        self.rounds = 0
        self.troubles: list[str] = []
        self._ended = Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Write as long as this lasts."""
        thread = Thread(target=self._run)
        thread.start()
        try:
            yield
        finally:
            self._ended.set()
            thread.join()
            for client in self._clients.values():
                client.close()

    def _run(self) -> None:
        while not self.troubles:
            for node, turn in self.turns.items():
                if self._ended.wait(0.03):
                    return
                if turn.acquire(blocking=False):
                    try:
                        self._write(node)
                    except Exception as error:
                        self.troubles.append(f"{node.name}: {error!r}")
                    finally:
                        turn.release()

    def _write(self, node: NodeProcess) -> None:
        client = self._clients[node]
        client.set(f"{self._prefix}{self.rounds}", self.rounds)
        client.lpush(self._queue, self.rounds)
        self.rounds += 1

    def forget_connections(self, node: NodeProcess) -> None:
        """Close the connections to a node that has restarted."""
        self._clients[node].connection_pool.disconnect()

    def numbers(self) -> list[str]:
        """Return the numbers of all rounds."""
        return [str(number) for number in range(self.rounds)]


class UpdateTests(ShopsCase):
    """Both ends have three nodes, which begin with the last release (R29)."""

    def setUp(self) -> None:
        super().setUp()
        released = str(unpack_wheel(self.directory))
        office = self.prepare_office(dict.fromkeys(free_names(3), HERE))
        self.shop = shop = self.prepare_shop(self.add_link(), free_names(3))
        for node in self.nodes:
            node.settings |= {"PYTHONPATH": released, "KVS_DRAIN_S": "0.5"}
        office.start()
        shop.start()
        office.wait_for("live")
        self.trades = {
            office: Trade(office, "price:", "shop37:jobs"),
            shop: Trade(shop, "sale:", "orders"),
        }

    def test_head_office_first(self) -> None:
        """No write fails, all keys arrive, and each order and job arrives once."""
        self.update_all(self.office, self.shop)

    def test_shop_first(self) -> None:
        """The same while the shop is ahead of its head office."""
        self.update_all(self.shop, self.office)

    def update_all(self, *ends: Cluster) -> None:
        office, shop = self.office, self.shop
        with self.trades[office].running(), self.trades[shop].running():
            self.wait_for_traffic()
            for end in ends:
                for node in end.nodes:
                    self.assertTrue(uses(end, PROTOCOL_MIN))
                    self.update(end, node)
                    self.wait_for_traffic()
                until("the end is updated", partial(uses, end, PROTOCOL_VERSION))
            self.wait_for_traffic()
        self.assert_arrived(self.trades[office], shop, "price:", "jobs")
        self.assert_arrived(self.trades[shop], office, "shop37:sale:", "orders")
        until("the orders leave", lambda: not shop.queue("orders"))
        until("the jobs leave", lambda: not office.queue("shop37:jobs"))
        for end in ends:
            end.wait_for("live")

    def update(self, end: Cluster, node: NodeProcess) -> None:
        """Restart a node with today's program, as a rolling restart does."""
        trade = self.trades[end]
        with trade.turns[node]:
            node.stop()
            del node.settings["PYTHONPATH"]
            start_all([node])
            trade.forget_connections(node)
            end.wait_ready()

    def wait_for_traffic(self) -> None:
        """Wait until writes from now on have crossed the link under all four rules."""
        office, shop = self.office, self.shop
        down, up = (self.trades[end].rounds + ROUNDS for end in (office, shop))

        def look() -> bool:
            self.assertEqual([x for t in self.trades.values() for x in t.troubles], [])
            return bool(
                shop.ask("EXISTS", f"price:{down}")
                and office.ask("EXISTS", f"shop37:sale:{up}")
                and shop.ask("LLEN", "jobs") > down
                and office.ask("LLEN", "orders") > up
            )

        until("new writes cross the link", look)

    def assert_arrived(
        self, trade: Trade, target: Cluster, prefix: str, queue: str
    ) -> None:
        """The other end has each key, and each element once and in order."""
        self.assertEqual(trade.troubles, [])
        numbers = trade.numbers()
        until("the elements arrive", lambda: numbers[-1] in target.queue(queue))
        self.assertEqual(target.queue(queue), numbers)
        expected = {number: number for number in numbers}
        until("the keys arrive", lambda: target.strings(prefix) == expected)


def uses(end: Cluster, version: int) -> bool:
    """Return whether a cluster uses this protocol version."""
    return bool(json.loads(end.kvs("status --json"))["protocol"]["version"] == version)
