"""Data of any size crosses a slow line that is often cut, and orders pass meanwhile."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

from tests.support.links.chain import ChainCase
from twisted_kvs.core.keys.link_rules import LinkRules
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.mirrors import Follow
from twisted_kvs.links.calls.pieces import REQUEST_BYTES_MAX
from twisted_kvs.simulation.world.wire import Direction, Wire

ORDER_S = 15


def noise(size: int, number: int = 0) -> bytes:
    """Return bytes that no compression shortens."""
    return Random(number).randbytes(size)


class LineCase(ChainCase):
    """A chain on a wire."""

    def wait_for(self, holds: Callable[[], object], limit_s: float) -> float:
        """Let time pass until something holds; return how long that took."""
        clock = self.chain.machines.clock
        began = clock.seconds()
        while not holds():
            self.assertLess(clock.seconds() - began, limit_s, self.chain.status())
            self.advance(1)
        return float(clock.seconds() - began)

    def calls(self) -> list[Call[Any]]:
        return [call for line in self.chain.wired_lines.values() for call in line.calls]

    def state_of(self, kind: str) -> str:
        status = self.chain.status()
        assert status is not None
        return next(one.state for one in status.rules if one.rule.kind == kind)

    def pass_orders(self) -> None:
        """Check that an element crosses the line in each direction, in time."""
        self.shop("LPUSH", "orders", "order")
        self.office("LPUSH", "shop7:jobs", "job")
        self.wait_for(
            lambda: self.office("LLEN", "orders") and self.shop("LLEN", "jobs"), ORDER_S
        )
        self.office("DEL", "orders")
        self.shop("DEL", "jobs")


class BacklogTests(LineCase):
    """A backlog of 1 MB at 64 kbit/s, which its bytes alone take 125 s to cross."""

    def drain(self, count: Callable[[], int], direction: Direction) -> None:
        clock, before = self.chain.machines.clock, direction.carried
        self.chain.heal()
        self.wait_for(lambda: self.state_of("send") != "cut", 30)
        began = clock.seconds()
        while count() < 100:
            self.assertLess(clock.seconds() - began, 1.5 * 125)
            self.pass_orders()
            self.advance(3)
        self.assertLess(direction.carried - before, 1_350_000)
        self.chain.reach("live")
        self.assert_mirrored()

    def test_sales(self) -> None:
        """
        A backlog of sales arrives within 1.5 times the time that the line needs for it,
        and orders overtake it.
        """
        self.start(wire=(wire := Wire.of(kbit_per_s=64)))
        self.chain.cut_line()
        for number in range(100):
            self.shop("SET", f"sale:{number}", noise(10_000, number))
        self.drain(lambda: len(self.office("KEYS", "shop7:sale:*")), wire.up)

    def test_a_shop_that_only_pulls(self) -> None:
        """Its empty stream shares the full line, and neither end sees a cut."""
        rules = LinkRules("shop7", pull=("price:",))
        self.start(rules, wire=Wire.of(kbit_per_s=16, buffer_bytes=2**22))
        self.office(
            "MSET", *(w for n in range(30) for w in (f"price:{n}", noise(9999, n)))
        )

        def has_all() -> bool:
            for end in self.shop, self.office:
                status = self.chain.status(end)
                self.assertNotEqual(status and status.state, "cut")
            return len(self.shop("KEYS", "price:*")) == 30

        self.wait_for(has_all, 1.5 * 150)
        empty = [c for c in self.calls() if isinstance(c, Follow) and c.is_empty]
        self.assertEqual(len(empty), 1)

    def test_prices(self) -> None:
        """
        A backlog of prices arrives as fast as one of sales and lets orders pass,
        although the buffers of a proxy would take it all at once.
        """
        self.start(wire=(wire := Wire.of(kbit_per_s=64, buffer_bytes=2**22)))
        self.chain.cut_line()
        for number in range(100):
            self.office("SET", f"price:{number}", noise(10_000, number))
        self.drain(lambda: len(self.shop("KEYS", "price:*")), wire.down)


class CutTests(LineCase):
    """16 kbit/s, cut every half minute; each cut leads to another node."""

    def setUp(self) -> None:
        wire = Wire.of(kbit_per_s=16, request_bytes_max=4000, buffers_requests=True)
        self.start(wire=wire, office_nodes=2)
        self.chain.cut_repeatedly(up_s=30, down_s=2)
        self.value = noise(150_000)

    def arrives(self, read: Callable[[], object]) -> None:
        """Check that the value arrives, and is sent about once."""
        clock, before = self.chain.machines.clock, self.chain.wire.carried

        def has_arrived() -> bool:
            self.chain.dials = int(clock.seconds() // 20)
            return read() == self.value

        self.wait_for(has_arrived, 300)
        self.assertLess(self.chain.wire.carried - before, 3 * len(self.value))

    def test_a_pushed_value(self) -> None:
        """A pushed value arrives despite the cuts, and its pieces are then removed."""
        self.shop("SET", "sale:1", self.value)
        self.arrives(lambda: self.office("GET", "shop7:sale:1"))
        self.assertEqual(self.office("KEYS", "~link:*piece*"), [])

    def test_a_pulled_value(self) -> None:
        """Each node reads its page with another checkpoint."""
        self.office("SET", "price:1", self.value)
        self.arrives(lambda: self.shop("GET", "price:1"))

    def test_a_pulled_field(self) -> None:
        """One field of a hash is longer than a part should be."""
        self.office("HSET", "price:1", "photo", self.value)
        self.arrives(lambda: self.shop("HGET", "price:1", "photo"))

    def test_a_sent_element(self) -> None:
        """A sent element arrives exactly once despite the cuts."""
        self.shop("LPUSH", "orders", self.value)
        self.arrives(lambda: self.office("LINDEX", "orders", 0))
        self.wait_for(lambda: not self.shop("LLEN", "orders"), 60)
        self.assertEqual(self.office("LLEN", "orders"), 1)

    def test_a_received_element(self) -> None:
        """The list grows meanwhile, so that each offer has another length."""

        def read() -> object:
            if self.office("LLEN", "shop7:jobs") < 1000:
                self.office("LPUSH", "shop7:jobs", "next")
            return self.shop("LINDEX", "jobs", -1)

        self.office("LPUSH", "shop7:jobs", self.value)
        self.arrives(read)


class TruthTests(LineCase):
    """A rule is live only if it has all but the last seconds."""

    def test_a_value_in_pieces(self) -> None:
        """The rule is behind until its value has arrived, in either direction."""
        self.start(wire=Wire.of(kbit_per_s=64))
        self.shop("SET", "sale:1", noise(200_000))
        self.office("SET", "price:1", noise(200_000))
        self.advance(12)
        self.assertEqual([self.state_of("push"), self.state_of("pull")], ["behind"] * 2)
        self.chain.reach("live", limit_s=60)
        self.assert_mirrored()

    def test_a_long_page_on_a_line_that_was_fast(self) -> None:
        """The rule is behind while that page travels, although it fits the window."""
        self.start(wire=(wire := Wire(buffer_bytes=2**22)))
        self.office("SET", "price:1", noise(500_000))
        self.advance(5)
        wire.set_speed(16)
        self.office("SET", "price:1", noise(100_000))
        self.advance(8)
        self.assertEqual(self.state_of("pull"), "behind")
        self.chain.reach("live", limit_s=90)
        self.assert_mirrored()

    def test_a_line_that_becomes_slow(self) -> None:
        """A price changes faster than the line carries it, and stays seconds old."""
        self.start(wire=(wire := Wire(buffer_bytes=2**22)))
        self.office("SET", "price:1", noise(500_000))
        self.advance(2)
        wire.set_speed(16)
        for second in range(90):
            self.office("SET", "price:1", b"%03d" % second + noise(4000, second))
            self.advance(1)
        self.assertGreater(int(self.shop("GET", "price:1")[:3]), 75)


class FastLineTests(LineCase):
    """A fast line pays little for the pieces."""

    def test_the_size_of_requests(self) -> None:
        """No request exceeds the limit, and few are much shorter."""
        self.start(wire=Wire())
        before = len(self.calls())
        self.shop("SET", "sale:1", noise(1_000_000))
        self.wait_for(lambda: self.office("EXISTS", "shop7:sale:1"), 3)
        sizes = [len(gzip_messages.encode(call)) for call in self.calls()]
        self.assertLessEqual(max(sizes), REQUEST_BYTES_MAX)
        self.assertLess(len(sizes) - before, 12)

    def test_a_proxy_s_limit_is_remembered(self) -> None:
        """Few requests run into it, and the link is never cut."""
        self.start(wire=(wire := Wire(request_bytes_max=50_000)))
        before = wire.up.carried
        for number in range(4):
            self.shop("SET", f"sale:{number}", noise(600_000, number))
        self.wait_for(lambda: len(self.office("KEYS", "shop7:sale:*")) == 4, 10)
        self.assertLess(wire.up.carried - before, 1.25 * 4 * 600_000)
        self.assertIn(wire.refused_requests, range(1, 4))
        self.assertFalse(any(getattr(call, "is_back", 0) for call in self.calls()))

    def test_small_changes_need_no_request(self) -> None:
        """A live mirror gets them through its stream."""
        self.start(wire=Wire())
        before = len(self.calls())
        for number in range(100):
            self.office("SET", f"price:{number}", noise(100, number))
            self.advance(0.05)
        self.advance(1)
        self.assert_mirrored()
        kinds = {type(call).__name__ for call in self.calls()[before:]}
        self.assertLessEqual(kinds, {"Report"})
