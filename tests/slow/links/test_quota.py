"""A shop keeps no more at head office than its quota allows."""

from __future__ import annotations

from random import Random
from typing import Any

from msgspec import Raw
from msgspec.structs import replace
from twisted.internet.defer import ensureDeferred

from tests.support.links.chain import RULES, ChainCase
from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.auth.web_tokens import NO_SECRET
from twisted_kvs.core.errors import CapReached
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.messages.link_changes import LinkChange
from twisted_kvs.core.messages.quotas import Quota
from twisted_kvs.core.settings import Settings
from twisted_kvs.eviction import quotas
from twisted_kvs.eviction.holdings import Holdings
from twisted_kvs.eviction.quotas import Quotas
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.mirrors import (
    Apply,
    Change,
    Load,
    Progress,
    Stored,
    Update,
)
from twisted_kvs.links.calls.pieces import BeginUpload
from twisted_kvs.links.calls.queues import Accept
from twisted_kvs.links.status import LinkStatus

QUOTA, REMEDY = 20_000, "kvs link set shop7 --quota"
SALES, RETURNS = Rule("push", "sale:"), Rule("send", "returns", 0, "{shop}:returns")
OWN_LIST = LinkRules.of("shop7", [*RULES.rules(), RETURNS])


class QuotaCase(ChainCase):
    """A shop that pushes sales, and sends to a shared list and to one of its own."""

    def start_with(self, quota: int = QUOTA, **more: Any) -> None:
        self.start(OWN_LIST, **more)
        self.chain.set(quota=quota)

    def sell(self, count: int, *options: str | int, first: int = 0) -> None:
        """Write sales that take 1,000 bytes each, and let them travel."""
        for n in range(first, first + count):
            self.shop("SET", f"sale:{n:03}", "x" * 984, *options)
        self.advance(5)

    def sales(self) -> int:
        return len(self.office("KEYS", "shop7:sale:*"))

    def at_office(self) -> LinkStatus:
        found = self.chain.status(self.office)
        assert found is not None
        return found

    def kept(self) -> int:
        size = self.at_office().bytes
        assert size is not None
        return size

    def assert_names_quota(self, rule: Rule) -> None:
        self.advance(35)
        for end in self.shop, self.office:
            status = self.chain.status(end)
            assert status is not None
            [reason] = [one.reason for one in status.rules if one.rule == rule]
            self.assertIn(REMEDY, reason)
            self.assertNotIn("maxmemory", reason)

    def sent(self) -> int:
        """Return how many keys and elements the shop has sent."""
        calls = [call for line in self.chain.lines.values() for call in line.calls]
        keys = sum(len(one.changes) for one in calls if isinstance(one, Update))
        return keys + sum(len(one.elements) for one in calls if isinstance(one, Accept))

    def call(self, call: object, name: str = "shop7") -> Any:
        """Send a call as some shop, without its link."""
        token = LinkToken.issue(replace(OWN_LIST, name=name), days=90, now=1.0)
        header, body = f"Bearer {token.encode(NO_SECRET)}", gzip_messages.encode(call)
        answering = self.office.links().answer_shop(header.encode(), body)
        return self.chain.machines.wait(ensureDeferred(answering), limit_s=10)


class KeyTests(QuotaCase):
    """Pushed keys."""

    def test_keys_wait_until_the_quota_is_raised(self) -> None:
        """Both ends name the remedy; the keys are not sent again until it helps."""
        self.start_with()
        self.sell(50)
        self.assertEqual((self.sales(), self.kept()), (20, QUOTA))
        self.assert_names_quota(SALES)
        before = self.sent()
        self.advance(600)
        self.assertEqual(self.sent(), before)
        self.chain.set(quota=100_000)
        self.chain.reach("live", limit_s=35)
        self.assert_mirrored()

    def test_the_reason_survives_a_restart(self) -> None:
        """The keys that a check finds to be missing wait for the quota, too."""
        self.start_with()
        self.sell(50)
        self.shop.kill()
        self.shop.start()
        self.assert_names_quota(SALES)

    def test_the_reason_follows_the_limit(self) -> None:
        """Without the quota, keys that still do not fit are blamed on the cap."""
        self.start_with(office=Settings(data_bytes_max=100_000))
        self.shop("SET", "sale:1", "x" * 95_000)
        self.assert_names_quota(SALES)
        self.chain.set(quota=0)
        self.advance(70)
        [reason] = [r.reason for r in self.at_office().rules if r.rule == SALES]
        self.assertIn("maxmemory", reason)

    def test_a_lower_quota(self) -> None:
        """
        A quota below the shop's size deletes nothing.  Deletes, and overwrites that do
        not grow, still arrive.
        """
        self.start_with(100_000)
        self.shop("HSET", "sale:big", *[f"{n:040}" for n in range(1000)])
        self.shop("HSET", "sale:small", "a", "1", "b", "2")
        self.sell(10)
        self.chain.set(quota=1000)
        self.shop("SET", "sale:000", "y" * 984)
        self.shop("DEL", "sale:001")
        self.shop("HSET", "sale:small", "a", "3")
        self.shop("HSET", "sale:big", f"{0:040}", "z" * 40)
        self.shop("HDEL", "sale:big", f"{2:040}")
        self.chain.reach("live")
        self.assert_mirrored()
        self.sell(1, first=10)
        self.assertEqual(self.sales(), 11)

    def test_a_flood_is_refused_cheaply(self) -> None:
        """Head office does not try each new key; an overwrite among them passes."""
        self.start_with()
        self.sell(20)
        tries, check = list[int](), Quotas.check

        def counting(own: Quotas, quota: Quota, growth: int) -> None:
            tries.append(growth)
            check(own, quota, growth)

        self.patch(Quotas, "check", counting)
        keys = [f"sale:{n:03}" for n in range(19, 400)]
        self.shop("MSET", *[word for key in keys for word in (key, "y" * 984)])
        self.advance(5)
        self.assertEqual(self.office("GET", "shop7:sale:019"), b"y" * 984)
        self.assertEqual((self.sales(), self.chain.reach("behind").waiting), (20, 380))
        self.assertLess(len(tries), 40)

    def test_deletes_free_room(self) -> None:
        """The keys that wait take the room of deleted ones."""
        self.start_with()
        self.sell(25)
        self.shop("DEL", *[f"sale:{n:03}" for n in range(10)])
        self.chain.reach("live")
        self.assert_mirrored()

    def test_expired_keys_free_room(self) -> None:
        """No write tells head office that a key has expired."""
        self.start_with()
        self.sell(19, "EX", 20)
        self.sell(10, first=19)
        self.chain.reach("live", limit_s=55)
        self.assertEqual(self.sales(), 10)

    def test_a_collection_cannot_grow_beyond_it(self) -> None:
        """Patches of a large hash count."""
        self.start_with(100_000)
        for start in range(0, 4000, 500):
            self.shop("HSET", "sale:1", *[f"{start + n:040}" for n in range(500)])
            self.advance(3)
        self.assertIn(self.kept(), range(60_000, 101_000))
        self.assert_names_quota(SALES)

    def test_parts_count(self) -> None:
        """A value that is larger than the quota is given up, and leaves nothing."""
        self.start_with(200_000)
        self.shop("RPUSH", "sale:1", *["x" * 100] * 5000)
        self.assert_names_quota(SALES)
        self.assertEqual((self.sales(), self.kept()), (0, 0))

    def test_a_long_list_is_replaced(self) -> None:
        """A list that takes most of the quota needs none for its second copy."""
        self.start_with(700_000)
        self.shop("RPUSH", "sale:1", *["x" * 100] * 3000)
        self.chain.reach("live")
        self.assertGreater(self.kept(), 400_000)
        for _ in range(3):
            self.shop("LPOP", "sale:1")
            self.chain.reach("live")
            self.assert_mirrored()

    def test_a_long_value_is_not_uploaded_in_vain(self) -> None:
        """Head office refuses the upload before its first piece."""
        self.start_with()
        before = self.chain.wire.up.carried
        self.shop("SET", "sale:1", Random(0).randbytes(900_000))
        self.assert_names_quota(SALES)
        self.assertLess(self.chain.wire.up.carried - before, 50_000)
        with self.assertRaisesRegex(CapReached, REMEDY):
            self.call(BeginUpload(SALES, "0" * 32, 20 * 2**20, adds=0))


class ListTests(QuotaCase):
    """A quota counts a shop's own lists, but no shared list and no other writer."""

    def test_an_own_list_waits_for_its_worker(self) -> None:
        """The refused element is not sent again, and each arrives once."""
        self.start_with()
        elements = [b"%03000d" % n for n in range(10)]
        self.shop("LPUSH", "returns", *elements)
        self.assert_names_quota(RETURNS)
        self.assertIn(self.kept(), range(QUOTA - 3300, QUOTA + 1))
        before = self.sent()
        self.advance(600)
        self.assertEqual(self.sent(), before)
        popped = self.office("RPOP", "shop7:returns", 5)
        self.chain.reach("live", limit_s=35)
        self.assertEqual(popped + self.office.queue("shop7:returns"), elements)

    def test_keys_and_lists_share_it(self) -> None:
        """Sales leave no room for the own list."""
        self.start_with()
        self.sell(19)
        self.shop("LPUSH", "returns", "x" * 2000)
        self.assert_names_quota(RETURNS)

    def test_a_full_shop_disturbs_nothing_else(self) -> None:
        """
        Orders, prices and jobs still move for a shop at its quota, and do not count
        towards it.  Other shops can still write.
        """
        self.start_with()
        self.sell(50)
        before, long = self.kept(), b"x" * QUOTA
        self.shop("LPUSH", "orders", long)
        self.office("SET", "price:1", long)
        self.office("LPUSH", "shop7:jobs", long)
        self.advance(3)
        self.assertEqual(self.office.queue("orders"), [long])
        self.assertEqual(self.shop.queue("jobs"), [long])
        self.assertEqual(self.shop("GET", "price:1"), long)
        self.assertEqual(self.kept(), before)
        sale = Change("1", Raw(b'{"value":"%s"}' % long))
        self.call(Load(SALES), "shop70")
        lifting = self.office.links().change(LinkChange(["shop70"], quota=0))
        self.chain.machines.wait(ensureDeferred(lifting), limit_s=5)
        self.call(Apply(SALES, Stored([], ""), Progress(), [sale]), "shop70")
        self.assertEqual(self.office("GET", "shop70:sale:1"), long)


class ClusterTests(QuotaCase):
    """A head office of several nodes."""

    def test_all_nodes_share_it(self) -> None:
        """The shop gains nothing by dialling other nodes, also a proxy."""
        self.start_with(office_nodes=3, k=2)
        for dials in range(3):
            self.chain.dials = dials
            self.sell(10, first=10 * dials)
        self.assertEqual(self.sales(), 20)
        for node in self.office.nodes():
            asking = ensureDeferred(self.office.links(node).status(shows_keys=True))
            statuses: Any = self.chain.machines.wait(asking, limit_s=5)
            self.assertEqual(statuses[0].bytes, QUOTA)

    def test_a_primary_that_returns_measures_again(self) -> None:
        """
        A primary does not trust a size that it measured before another node took over
        the shop's writes.
        """
        self.start_with(office_nodes=3)
        self.sell(1)
        first = self.office.nodes()[0]
        for sold in 18, 0:
            self.office.nodes()[0].primary_order.give_way()
            self.advance(3)
            self.sell(sold, first=1)
        self.office.nodes()[0].primary_order.give_way()
        self.advance(3)
        self.assertIs(self.office.nodes()[0], first)
        self.sell(10, first=19)
        self.assertEqual(self.sales(), 20)

    def test_keys_from_before_the_quota_count(self) -> None:
        """A size that was measured without a quota has missed later writes."""
        self.start(OWN_LIST)
        self.assertEqual(self.kept(), 0)
        self.sell(19)
        self.chain.set(quota=QUOTA)
        self.sell(10, first=19)
        self.assertEqual(self.sales(), 20)


class SizeTests(QuotaCase):
    """What the status shows, and what that costs."""

    def fill(self, count: int) -> None:
        for start in range(0, count, 250):
            pairs = [(f"sale:{start + n:05}", "x") for n in range(250)]
            self.shop("MSET", *[word for pair in pairs for word in pair])
        self.chain.reach("live")

    def metric(self, name: str) -> Any:
        self.office.links().refresh_statuses()
        self.advance(1)
        metrics = self.office.links().metrics(shows_names=True)
        values: Any = {one.name: one.value for one in metrics}
        return values[name]["shop7", "office"]

    def test_the_size_is_shown_at_once(self) -> None:
        """
        Head office shows a shop's size even without a quota.  The size includes keys
        with binary names, and the rows of a list.
        """
        self.start(OWN_LIST)
        self.fill(3000)
        self.assertEqual(self.kept(), 3000 * len('shop7:sale:00000"x"'))
        before = self.kept()
        self.shop("RPUSH", b"sale:\xff", *["x" * 1000] * 100)
        self.advance(5)
        self.assertIn(self.kept() - before, range(100_000, 115_000))
        self.assertIsNone(self.chain.reach("live").bytes)  # The shop does not know it.

    def test_metrics(self) -> None:
        """The metrics have a shop's size and its quota."""
        self.start_with()
        self.sell(2)
        self.assertEqual(self.metric("kvs_link_bytes"), 2000)
        self.assertEqual(self.metric("kvs_link_quota_bytes"), QUOTA)

    def test_a_write_waits_for_the_first_count(self) -> None:
        """A large shop cannot write while head office does not know its size."""
        self.start(OWN_LIST)
        self.fill(3000)
        self.chain.set(quota=3000 * 19 + 1500)
        self.sell(5)
        self.assertEqual(self.sales(), 3001)

    def test_writes_during_a_scan_count_once(self) -> None:
        """A scan reaches the keys that were added since it began."""
        self.start_with(10**6, office=Settings(compact_pause_s=3))
        self.fill(3000)
        self.advance(quotas.WRITTEN_AGE_MAX_S)
        self.sell(1, first=900)  # Begins a scan.
        self.sell(4, first=901)
        self.advance(5)
        self.assertEqual(self.metric("kvs_link_bytes"), 3000 * 19 + 5000)

    def test_writes_do_not_measure(self) -> None:
        """Below the quota, head office reads the shop's keys once."""
        self.start_with(10**6)
        self.sell(1)
        self.patch(Holdings, "scan", lambda *_: self.fail("head office measures again"))
        self.sell(100)
        self.assertEqual(self.sales(), 100)

    def test_measuring_has_a_budget(self) -> None:
        """When the budget for scans is used up, the status has the last size."""
        self.patch(quotas, "CREDIT_MAX", 1)
        self.patch(quotas, "COST_PER_S", 1)
        self.start()
        self.assertEqual(self.kept(), 0)
        self.sell(1)
        self.assertEqual(self.kept(), 0)
        self.advance(60)
        self.assertEqual(self.kept(), 1000)
