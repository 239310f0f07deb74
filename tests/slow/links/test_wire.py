"""The line of the tests is as harsh as it claims; other tests rely on that."""

from __future__ import annotations

from random import Random

from tests.support.links.chain import ChainCase
from twisted_kvs.simulation.world.wire import Wire

ELEMENT = Random(0).randbytes(30_000)
"""No compression makes it smaller."""


class WireTests(ChainCase):
    """An order crosses a wire."""

    def arrives(self, within_s: float) -> bool:
        self.advance(within_s)
        return self.office.queue("orders") == [ELEMENT]

    def test_bytes_take_their_time_and_are_counted(self) -> None:
        """A value of 30 kB needs about four seconds at 64 kbit/s."""
        self.start(wire=(wire := Wire.of(kbit_per_s=64)))
        before = wire.up.carried
        self.shop("LPUSH", "orders", ELEMENT)
        self.assertEqual([self.arrives(3.5), self.arrives(5)], [False, True])
        self.assertApproximates(wire.up.carried - before, 40_000, 10_000)

    def test_the_proxy_refuses_a_long_request(self) -> None:
        """The order arrives only when the limit allows its request."""
        self.start(wire=(wire := Wire(request_bytes_max=100_000)))
        wire.request_bytes_max = 10
        self.shop("LPUSH", "orders", ELEMENT)
        self.assertFalse(self.arrives(2))
        wire.request_bytes_max = 100_000
        self.assertTrue(self.arrives(30))

    def test_a_cut_loses_what_is_under_way(self) -> None:
        """No request ends between two cuts that follow each other closely."""
        self.start(wire=Wire.of(kbit_per_s=64))
        self.chain.cut_repeatedly(up_s=0.3, down_s=1)
        self.shop("LPUSH", "orders", ELEMENT)
        self.assertFalse(self.arrives(10))
        self.chain.heal()
        self.assertTrue(self.arrives(30))

    def test_only_a_time_limit_ends_a_silent_cut(self) -> None:
        """The link notices the cut, although no connection is reset."""
        self.start(wire=Wire(is_silent=True))
        self.chain.cut_line()
        self.shop("LPUSH", "orders", ELEMENT)
        self.chain.reach("cut", limit_s=120)
        self.chain.heal()
        self.assertTrue(self.arrives(120))
