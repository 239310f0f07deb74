"""Both ends show a cut within seconds, and call no shop cut that is there."""

from __future__ import annotations

from twisted.internet.defer import ensureDeferred

from tests.support.links import chain
from tests.support.links.status_cases import StatusCase
from twisted_kvs.core.keys.link_rules import LinkRules
from twisted_kvs.links.calls.reports import REPORT_S
from twisted_kvs.links.node_links import NodeLinks
from twisted_kvs.links.status import LinkStatus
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

    def assert_behind_until_a_cut(self) -> None:
        for _ in range(45):
            self.advance(1)
            self.assertEqual(self.link(self.office).state, "behind")
        self.chain.cut_line()
        self.advance(11)
        for end in self.shop, self.office:
            self.assertEqual(self.link(end).state, "cut")

    def test_a_paused_shop(self) -> None:
        for rules in chain.RULES, SENDS:
            self.start(rules)
            self.chain.set(paused=True)
            self.assert_behind_until_a_cut()

    def test_a_shop_whose_only_stream_is_behind(self) -> None:
        """Its orders would else be "live, 0 waiting" for 75 s after the cut."""
        self.start(LinkRules("shop7", receive=("jobs",), send=("orders",)))
        self.shop("SET", "jobs", "no list")
        self.office("LPUSH", "shop7:jobs", "label")
        self.chain.reach("behind", end=self.office)
        self.assert_behind_until_a_cut()

    def test_a_restart_of_head_office_while_the_shop_leaves(self) -> None:
        """The names that the former process has stored do not keep the shop live."""
        for nodes in 1, 2:  # The second one is a proxy.
            self.start(office_nodes=nodes, k=1)
            self.chain.dials = nodes - 1
            self.chain.stop_link(self.shop.nodes()[0])
            self.chain.reach("live", end=self.office)
            self.advance(8)
            self.office.kill()
            self.chain.cut_line()
            self.office.start()
            for node in self.office.nodes():
                self.office.links(node).refresh_statuses()
            self.advance(8)
            for node in self.office.nodes():
                survey = self.office.links(node).status(shows_keys=True)
                [link] = self.chain.machines.wait(ensureDeferred(survey), limit_s=5)
                assert isinstance(link, LinkStatus)
                self.assertEqual(link.state, "cut")

    def test_a_cluster_without_shops_stores_no_names(self) -> None:
        self.start()
        [node] = self.chain.start_test_node().nodes()
        self.advance(3)
        before = dict(node.replica.durable.vv)
        NodeLinks(node, None).refresh_statuses()
        self.advance(3)
        self.assertEqual(node.replica.durable.vv, before)

    def test_a_stream_that_moves_to_another_node_is_no_cut(self) -> None:
        """A check opens the streams anew, and a balancer chooses another node."""
        self.start(office_nodes=2)
        self.chain.reach("live", end=self.office)
        self.chain.dials = 1
        self.chain.stop_link(self.shop.nodes()[0])
        for _ in range(40):
            self.advance(0.5)
            self.assertNotEqual(self.link(self.office).state, "cut")
