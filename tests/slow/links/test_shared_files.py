"""Two shops use one link file."""

from __future__ import annotations

from msgspec.structs import replace
from twisted.internet.defer import ensureDeferred

from tests.support.links import chain
from tests.support.links.chain import RULES, Cluster
from tests.support.links.shops import NOW, status_report
from tests.support.links.status_cases import StatusCase
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import ConditionFailed
from twisted_kvs.links.fleet.shops import Shop
from twisted_kvs.links.status import joined, shown
from twisted_kvs.web.link_api import Resume


class SharedFileTests(StatusCase):
    """The first shop has sent a sale; then a second shop starts with its file."""

    def setUp(self) -> None:
        self.start()
        self.shop("SET", "sale:1", 1)
        self.advance(1)

    def start_second(self) -> None:
        machines, name = self.chain.machines, Name("10.0.2.1:8080")
        machines.own_settings[name] = machines.own_settings[self.shop.names[0]]
        self.second = Cluster(machines, [name])
        self.advance(2)
        self.second("SET", "sale:2", 1)
        self.chain._start_link(self.second.nodes()[0])

    def choose(self, end: Cluster, holds: list[str]) -> None:
        resuming = end.links().resume(Resume({"shop7": holds}, "continue"))
        self.chain.machines.wait(ensureDeferred(resuming), limit_s=5)

    def test_all_ends_name_it(self) -> None:
        """
        Head office shows the link as held all the time, and no end takes a choice.
        """
        self.start_second()
        self.advance(15)
        for _ in range(30):
            self.advance(0.5)
            self.assertEqual(self.link(self.office).state, "held")
        for end in self.office, self.shop, self.second:
            push = self.rules(end)["push"]
            self.assertIn("two shops use the same link file", push.reason)
            self.assertIsNone(push.hold)
            self.assertRaises(ConditionFailed, self.choose, end, [])
        self.second.kill()
        for end in self.office, self.shop:
            self.advance(10)
            self.assertFalse(self.chain.reach("live", end=end).is_shared)

    def test_a_choice_before_the_first_shop_reports_again(self) -> None:
        """
        A second shop with the same file looks like a replaced machine at first, but a
        choice for it deletes no sale of the first shop.
        """
        self.patch(chain, "REPORT_S", 30)  # Longer than it takes to find the hold.
        self.chain.stop_link(self.shop.nodes()[0])
        self.start_second()
        while not (hold := self.rules(self.second)["push"].hold):
            self.advance(0.2)
        self.choose(self.second, [hold.id])
        self.advance(50)
        self.assertEqual([*self.office.contents("shop7:sale:")], [b"1"])

    def test_two_runs_that_report_in_turn(self) -> None:
        """Copies of one data directory are one cluster, and one of them holds."""
        [live, held] = [
            replace(status_report(held=is_held), cluster="c", run=run)
            for is_held, run in ((False, "a"), (True, "b"))
        ]
        stored = None
        for at, one in (0, live), (3, held), (13, held), (30, live), (33, held):
            report = replace(one, run_s=at + 100 if one is live else at - 3)
            stored = joined(stored, report, check="", now=NOW + at, at_office=True)
            link = shown(
                Shop("shop7").with_rules(RULES.rules(), {}),
                stored,
                check="",
                now=NOW + at,
            )
            self.assertEqual(link.state, "held" if at else "live")
            self.assertEqual(link.is_shared, at >= 30)

    def test_a_partitioned_shop_is_named_but_not_held(self) -> None:
        self.start(shop_nodes=2)
        self.advance(10)
        self.chain.everywhere = True
        self.advance(20)
        link = self.link(self.office)
        self.assertEqual((link.state, link.is_shared), ("live", True))
        self.chain.everywhere = False
        self.advance(20)
        self.assertFalse(self.link(self.office).is_shared)

    def test_failovers_are_no_second_shop(self) -> None:
        """All nodes of a shop report with one identity."""
        self.start(shop_nodes=2)
        for _ in range(3):
            self.shop.kill(self.shop.nodes()[0])
            self.advance(6)
            self.shop.start()
            self.advance(4)
            self.assertFalse(self.link(self.office).is_shared)
        calls = [call for line in self.chain.lines.values() for call in line.calls]
        self.assertEqual(len({getattr(one, "cluster", "") for one in calls} - {""}), 1)
