"""Links where they meet other features, and unusual sizes."""

from __future__ import annotations

from typing import Any, cast

from twisted.trial.unittest import SynchronousTestCase

from tests.support.links.chain import ChainCase
from twisted_kvs.client import copying
from twisted_kvs.core.keys.databases import NAME_BYTES_MAX
from twisted_kvs.core.settings import MIB, Settings
from twisted_kvs.simulation.world.redis_client import RefusedCommand
from twisted_kvs.transfer.live.cluster_store import ClusterStore


class SettingsTests(ChainCase):
    """Each rule works with the settings that change how keys are written."""

    def check(self, settings: Settings, **more: Any) -> None:
        self.start(shop=settings, office=settings, **more)
        ends = (self.shop, "sale:", "orders"), (self.office, "price:", "shop7:jobs")
        for end, prefix, queue in ends:
            end("INCR", f"{prefix}counter")
            end("RPUSH", f"{prefix}large", *range(100))
            end("XADD", f"{prefix}stream", "*", "a", "b")
            end("LPUSH", queue, 1, 2)
        self.advance(6)
        self.assert_mirrored()
        self.assertEqual(self.office.queue("orders"), [b"1", b"2"])
        self.assertEqual(self.shop.queue("jobs"), [b"1", b"2"])

    def test_majority_keys(self) -> None:
        """The link writes keys that need most members."""
        patterns = "price:*", "sale:*", "shop7:*", "orders", "jobs"
        self.check(Settings(majority_keys=patterns), office_nodes=3)

    def test_sites(self) -> None:
        """The link writes ordered keys and id keys."""
        ordered, ids = ("price:*", "orders"), ("sale:*", "shop7:*")
        settings = Settings(
            site="a", redis_local=True, ordered_keys=ordered, id_keys=ids
        )
        self.check(settings, office_nodes=2)

    def test_early_answers(self) -> None:
        """An order that was answered before its commit arrives once after a crash."""
        self.check(Settings(redis_commit_ms=200))
        for n in range(3, 7):
            self.shop("LPUSH", "orders", n)
            self.advance(0.013 * (n - 3))
            self.shop.kill()
            self.shop.start()
            self.advance(2)
        self.assertEqual(self.office.queue("orders"), [b"%d" % n for n in range(1, 7)])

    def test_the_largest_values(self) -> None:
        """Strings of 16 MiB arrive, also one that JSON would have to escape."""
        settings = Settings(value_bytes_max=16 * MIB)
        self.start(shop=settings, office=settings)
        self.chain.cut_line()
        for name, byte in ("price:a", b"\xff"), ("price:b", b"\x01"):
            self.office("SET", name, byte * (16 * MIB - 200))
        self.chain.heal()
        self.advance(9)
        self.assert_mirrored()


class GuardTests(ChainCase):
    """No command writes a mirror by its second key."""

    def test_destinations(self) -> None:
        """A mirror may be the source of a command, but not its destination."""
        self.start()
        self.office("RPUSH", "price:list", 2, 1)
        self.advance(1)
        self.assertEqual(self.shop("COPY", "price:list", "own"), 1)
        for command in (
            "COPY own price:new",
            "SORT own STORE price:new",
            "RENAME own price:new",
            "MOVE price:list 1",
            "MSET other 1 price:new 2",
        ):
            error = self.assertRaises(RefusedCommand, self.shop, *command.split())
            self.assertIn("NOPERM", str(error))
        self.assert_mirrored()


class RefusalTests(ChainCase):
    """What the target of a mirror refuses does no lasting harm."""

    def test_a_long_name(self) -> None:
        """A name that is too long with the shop's in front can be deleted again."""
        self.start()
        name = "sale:".ljust(NAME_BYTES_MAX, "x")
        self.shop("SET", name, 1)
        self.shop("SET", "sale:1", 1)
        self.chain.reach("behind")
        self.shop("DEL", name)
        self.chain.reach("live")
        self.assert_mirrored()

    def test_no_room_for_a_second_copy(self) -> None:
        """The shop keeps selling, and gets its other prices."""
        self.start(shop=Settings(data_bytes_max=3 * MIB))
        for _ in range(20):
            self.office("RPUSH", "price:large", *["x" * 1000] * 100)
        self.advance(6)
        self.office("RPUSH", "price:large", "y")
        self.advance(10)
        self.office("SET", "price:1", 1)
        self.advance(2)
        self.shop("SET", "sale:1", 1)
        self.assertEqual(self.shop("GET", "price:1"), b"1")
        self.assertIn("price:large", self.chain.reach("behind").rules[0].reason)
        self.office("DEL", "price:large")
        self.chain.reach("live")

    def test_deleted_during_its_copy(self) -> None:
        """The link deletes its partial copy, because clients cannot delete it."""
        self.start()
        self.chain.delay_s = 0.2
        self.office("RPUSH", "price:large", *range(8000))
        while not self.shop("KEYS", "~link:part:*"):
            self.advance(0.2)
        self.office("DEL", "price:large")
        self.advance(5)
        self.assertEqual(self.shop("KEYS", "~link:part:*"), [])


class MovingTests(SynchronousTestCase):
    """``--follow`` and ``--verify`` leave the state of links alone."""

    def test_state_is_no_data(self) -> None:
        """Redis lacks these keys: they would differ, and be deleted or exported."""
        names = [b"price:1", b"~link:report:shop7", b"~other"]
        changed = copying.ChangedKeys([(0, n) for n in names], "c", True, False, False)
        self.patch(copying, "has_groups", lambda _: False)
        self.patch(copying, "names", lambda *_: (names, "next"))
        self.patch(copying, "changed_keys", lambda *_: changed)
        store = ClusterStore(cast(Any, None))
        store.watch()
        self.assertEqual(store.scan(0, ""), ([b"price:1", b"~other"], "next"))
        self.assertEqual(store.poll().keys, [(0, b"price:1"), (0, b"~other")])
