"""A shop in a network namespace, behind a router that translates its addresses."""

from __future__ import annotations

from functools import partial
from secrets import token_hex

from twisted.trial.unittest import FailTest

from tests.process.harness import wait_until

from .clusters import Cluster, change_file, until
from .nat import NatCase

JOBS = 2000
LOSE_ANSWERS = 'iifname "eth0" meta length > 80 drop'
"""TCP's acknowledgements are shorter, so requests still arrive whole."""


class NatTests(NatCase):
    """Head office has TLS, and cannot dial the shop."""

    def start_chain(self, *, offices: int, shops: int) -> tuple[Cluster, Cluster]:
        """Start head office and the shop with so many nodes; wait for their link."""
        router, *self.hosts = self.make_hosts(1 + offices)
        self.router, inside = self.behind(router)
        office = self.prepare_office({host.name: host.place for host in self.hosts})
        office.start()
        # Frequent reports would often occupy the connection when answers get lost.
        change_file(link := self.add_link(), report_s=3)
        names = [f"192.168.1.11:{8080 + n}" for n in range(shops)]
        shop = self.prepare_shop(link, names, inside)
        shop.start()
        office.wait_for("live")
        return office, shop

    def split_office(self) -> None:
        """
        Cut the two nodes of head office apart when both have all orders, and wait until
        the first is a primary.
        """
        self.network.heal()
        first, second = self.office.nodes
        # The second node must have received this write, and so all before it.
        self.office.ask("SET", "joined", mark := token_hex(4), at=first)
        until(
            "the second node has all writes",
            lambda: (
                self.office.ask("WAIT", 1, 1000, at=first) == 1
                and self.office.ask("GET", "joined", at=second) == mark
            ),
        )
        self.network.cut(self.hosts[:1], self.hosts[1:])
        # An earlier order would be refused, and the shop would not get that answer.
        until(
            "the first node takes a conditional write",
            lambda: self.office.ask("SET", "joined", "no", "XX", at=first),
        )

    def lose_an_answer(
        self, shop: Cluster, orders: list[str], *rules: str
    ) -> list[str]:
        """
        Send orders until head office has one, but the shop does not know that.

        A head office of two nodes is split just before that order.

        :returns: the orders that were not needed.  The line still loses answers.
        """

        def has_more_than(length: int) -> bool:
            return bool(self.office.ask("LLEN", "orders") > length)

        for sent, order in enumerate(orders, 1):
            self.network.heal()
            self.router.filter(*rules)
            until("the orders leave", lambda: not shop.queue("orders"))
            before = self.office.ask("LLEN", "orders")
            if len(self.hosts) > 1:
                self.split_office()
            self.router.filter(*rules, LOSE_ANSWERS)
            shop.ask("LPUSH", "orders", order)
            try:
                # A split office first waits for its other member.
                limit_s = 10 if len(self.hosts) > 1 else 2
                wait_until("the order arrives", partial(has_more_than, before), limit_s)
            except FailTest:
                continue  # The link needed a new connection, whose handshake is lost.
            self.assertEqual(shop.queue("orders"), [order])
            return orders[sent:]
        raise FailTest("no order has arrived")

    def test_16_kbit(self) -> None:
        """Values that fill the line for a minute each way arrive without a cut."""
        office, shop = self.start_chain(offices=1, shops=1)
        self.router.slow_down(16)
        value, before = token_hex(80_000), len(shop.asked.log_text)
        office.ask("SET", "price:photo", value)
        shop.ask("SET", "sale:photo", value)
        for end, key in (shop, "price:photo"), (office, "shop37:sale:photo"):
            wait_until(f"{key} arrives", partial(end.ask, "EXISTS", key), 300)
            self.assertTrue(end.ask("GET", key) == value)
        self.assert_works(shop)
        self.assertNotIn("is cut", shop.asked.log_text[before:])

    def test_large_packets_are_dropped(self) -> None:
        """The reason names the MTU."""
        _, shop = self.start_chain(offices=1, shops=1)
        self.router.filter("meta length > 600 drop")
        shop.restart()
        shop.wait_for_reason("connected, but no answer in time.*MTU")

    def test_cuts_and_kills(self) -> None:
        """Mirrors end equal, and 2,000 jobs arrive once and in order, each way."""
        office, shop = self.start_chain(offices=1, shops=2)
        jobs = [f"{n} {'x' * 1000}" for n in range(JOBS)]

        def kill_primary() -> None:
            # Either node may have become the primary.
            first, second = sorted(
                shop.nodes, key=lambda node: -node.log_text.count("the link's rule")
            )
            known = len(second.log_text)
            first.kill()
            shop.asked = second
            self.router.filter()
            until("the other does", lambda: "is live" in second.log_text[known:])
            first.start()
            shop.wait_ready()

        def kill_both_ends() -> None:
            length = office.ask("LLEN", "orders")
            self.router.change_address()
            self.router.filter()
            until("orders move", lambda: office.ask("LLEN", "orders") > length)
            shop.kill()
            office.restart()
            shop.start()

        faults = (
            self.router.change_address,
            office.restart,
            kill_primary,
            kill_both_ends,
        )
        size = JOBS // len(faults)
        for turn, fault in enumerate(faults):
            some = jobs[turn * size : (turn + 1) * size]
            shop.ask("LPUSH", "orders", *self.lose_an_answer(shop, some))
            office.ask("LPUSH", "shop37:jobs", *some)
            for end, prefix in (office, "price:"), (shop, "sale:"):
                keys = [f"{prefix}{n}" for n in range(50 * turn, 50 * turn + 100)]
                end.ask("MSET", *[word for key in keys for word in (key, turn)])
                end.ask("DEL", *keys[:10])
            fault()
            self.router.filter()
            until("the orders leave", lambda: not shop.queue("orders"))
            office.wait_for("live")
            shop.wait_for("live")
        until("the jobs leave", lambda: not office.queue("shop37:jobs"))
        self.assertEqual(office.queue("orders"), jobs)
        for node in shop.nodes:
            shop.asked = node
            until("the jobs arrive", lambda: shop.ask("LLEN", "jobs") >= JOBS)
            self.assertEqual(shop.queue("jobs"), jobs)
            until(
                "the mirrors are equal",
                lambda: (
                    shop.strings("price:") == office.strings("price:")
                    and shop.strings("sale:") == office.strings("shop37:sale:")
                ),
            )
            self.assertEqual(len(shop.strings("price:")), 210)
            self.assertEqual(len(shop.strings("sale:")), 210)

    def test_a_silent_line(self) -> None:
        """Both ends notice a line that drops everything; the shop keeps selling."""
        office, shop = self.start_chain(offices=1, shops=1)
        self.router.filter("drop")
        shop.ask("LPUSH", "orders", "during the cut")
        office.wait_for("cut")
        shop.wait_for_reason("head office is unreachable at .*: no answer in time")
        self.router.change_address()
        self.router.filter()
        self.assert_works(shop)
        self.assertEqual(office.queue("orders").count("during the cut"), 1)

    def test_a_split_office(self) -> None:
        """An order whose answer is lost arrives on both sides of a partition."""
        office, shop = self.start_chain(offices=2, shops=1)
        first, second = (
            f"ip daddr {host.address} meta l4proto tcp reject with tcp reset"
            for host in self.hosts
        )
        self.router.filter(second)
        self.router.change_address()
        self.assert_works(shop)
        orders = [f"order {n}" for n in range(20)]
        rest = self.lose_an_answer(shop, orders, second)
        doubtful = orders[-len(rest) - 1]
        self.router.change_address()
        self.router.filter(first)
        shop.wait_for_reason("a member of head office is away")
        until("the shop sends it again", lambda: not shop.queue("orders"))
        self.network.heal()
        self.router.filter()
        until("the sides join", lambda: office.queue("orders").count(doubtful) == 2)
        self.assert_works(shop)
