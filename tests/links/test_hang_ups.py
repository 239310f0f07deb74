"""Both ends show a cut within seconds, and call no shop cut that is there."""

from __future__ import annotations

from tests.links import chain
from tests.links.status_cases import StatusCase
from twisted_kvs.core.keys.link_rules import LinkRules
from twisted_kvs.links.calls.reports import REPORT_S
from twisted_kvs.simulation.world import wired_line
from twisted_kvs.simulation.world.wire import Wire

SENDS = LinkRules("shop7", send=("orders",))


class HangUpTests(StatusCase):
    """The shop reports as seldom as by default."""

    def setUp(self) -> None:
        self.patch(chain, "REPORT_S", REPORT_S)

    def stays_live(self, seconds: int) -> None:
        for _ in range(seconds):
            self.advance(1)
            self.assertEqual(self.link(self.office).state, "live")

    def cut_and_heal(self) -> None:
        self.advance(3)
        self.stays_live(40)
        self.chain.cut_line()
        self.advance(8)
        for end in self.shop, self.office:
            self.assertEqual(self.link(end).state, "cut")
        at_office = self.link(self.office)
        self.assertIn("connections have closed", at_office.rules[0].reason)
        self.assertTrue(at_office.more_may_wait)
        self.chain.heal()
        self.chain.reach("live", end=self.office)
        self.stays_live(10)

    def test_a_shop_that_pulls(self) -> None:
        self.start()
        self.cut_and_heal()

    def test_a_shop_that_only_sends(self) -> None:
        self.start(SENDS)
        self.cut_and_heal()

    def test_a_shop_at_another_node_of_head_office(self) -> None:
        self.start(office_nodes=3)
        self.chain.dials = 2
        self.chain.stop_link(self.shop.nodes()[0])
        self.chain.reach("live", end=self.office)
        self.cut_and_heal()

    def test_a_shop_whose_only_stream_is_held(self) -> None:
        self.patch(wired_line, "REPORT_S", REPORT_S)
        rules = LinkRules("shop7", pull=("price:",), send=("orders",))
        self.start(rules, wire=Wire())
        self.office("SET", "price:a", 1)
        self.advance(3)
        self.office.restore()
        self.chain.reach("held", end=self.office)
        for _ in range(30):
            self.advance(1)
            self.assertEqual(self.link(self.office).state, "held")
        self.chain.cut_line()
        self.advance(11)
        for end in self.shop, self.office:
            self.assertEqual(self.link(end).state, "cut")

    def test_a_stream_that_moves_to_another_node_is_no_cut(self) -> None:
        """A check opens the streams anew, and a balancer chooses another node."""
        self.start(office_nodes=2)
        self.chain.reach("live", end=self.office)
        self.chain.dials = 1
        self.chain.stop_link(self.shop.nodes()[0])
        for _ in range(40):
            self.advance(0.5)
            self.assertNotEqual(self.link(self.office).state, "cut")

    def test_an_older_head_office_gets_no_empty_stream(self) -> None:
        self.start(SENDS, older="office")
        self.stays_live(20)
        self.assertEqual(self.chain.streams, {})

    def test_a_paused_shop_is_not_cut(self) -> None:
        for rules in chain.RULES, SENDS:
            self.start(rules)
            self.chain.set(paused=True)
            for _ in range(70):
                self.advance(1)
                self.assertEqual(self.link(self.office).state, "behind")
