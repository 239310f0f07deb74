"""Updates lose nothing, whoever else writes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.memory import MemoryClient, World
from twisted_kvs.client import ConditionFailed
from twisted_kvs.core.causality import Name


def adding(product: str) -> Callable[[list[Any]], list[str]]:
    """Return a function that adds a product to a basket."""
    return lambda baskets: sorted(set().union(*baskets, {product}))


class UpdateTests(SynchronousTestCase):
    """Shopping baskets of several clients."""

    def setUp(self) -> None:
        self.world = World()
        self.world.start()
        self.names = [Name(name) for name in self.world.names]

    def connect(self, node: int, **options: Any) -> MemoryClient:
        """Make a client of one node."""
        kvs = MemoryClient(self.world, self.names[node], **options)
        self.addCleanup(kvs.close)
        return kvs

    def test_conflict(self) -> None:
        """If another client writes between read and write, the update begins again."""
        kvs, other = self.connect(0), self.connect(1)
        seen: list[Any] = []

        def add(baskets: list[Any]) -> list[str]:
            seen.append(baskets)
            if len(seen) < 3:
                other.put("basket", [f"another {len(seen)}"])
            return adding("tea")(baskets)

        kvs.update("basket", add)
        self.assertEqual(seen, [[], [["another 1"]], [["another 2"]]])
        self.assertEqual(other.get("basket"), ["another 2", "tea"])

    def test_endless_conflict(self) -> None:
        """An update ends if others write all the time."""
        kvs, other = self.connect(0, timeout_s=0.2), self.connect(0)
        with self.assertRaises(ConditionFailed):
            kvs.update("k", lambda _: other.put("k", 1).timestamp)

    def _merge(self, cut_off: int) -> None:
        """Both sides of a partition add something, and the next update has all."""
        kvs, other = self.connect(cut_off), self.connect(0)
        other.update("basket", adding("milk"))
        other.put("news", 1)
        self.world.wait(lambda: False, 1.0)
        # Now the session names the basket, which it has not read.
        self.assertEqual(kvs.get("news"), 1)
        others = [name for name in self.names if name != self.names[cut_off]]
        self.world.cluster.network.partition([self.names[cut_off]], others)
        self.world.wait(lambda: False, 5.0)
        for product in ("tea", "cake"):
            kvs.update("basket", adding(product))
        self.assertLessEqual({"tea", "cake"}, set(kvs.get("basket")))
        self.world.cluster.network.heal()
        self.world.wait(lambda: False, 10.0)
        everything = ["cake", "coffee", "milk", "tea"]
        self.assertEqual(kvs.update("basket", adding("coffee")), everything)
        self.world.wait(lambda: False, 1.0)
        self.assertEqual(other.get("basket"), everything)
        self.assertEqual(len(other.versions("basket").versions), 1)

    def test_a_replica_is_cut_off(self) -> None:
        """The products of both sides are kept."""
        self._merge(1)

    def test_a_proxy_is_cut_off(self) -> None:
        """
        The products of both sides are kept.

        The proxy has no basket, and the session names the one that it lacks.
        """
        self._merge(3)
