"""Lists whose elements a link sends and receives."""

from __future__ import annotations

from itertools import cycle
from random import Random
from typing import Any

from twisted.internet.defer import ensureDeferred

from tests.support.links.chain import Cluster
from tests.support.links.mirror_cases import LineCase
from twisted_kvs.core.errors import Forbidden, PeerUnreachable, WritesMissing
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.settings import Settings
from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.queues import Accept, Batch, Offer
from twisted_kvs.links.calls.reports import Choice
from twisted_kvs.links.ends.queues import QueueEnd
from twisted_kvs.links.office.office import Office
from twisted_kvs.links.shop.queues import AWAY_S, Queue
from twisted_kvs.links.shop.service import world_of
from twisted_kvs.links.shop.transfer import Terms


def numbered(first: int, end: int) -> list[bytes]:
    """Return elements with these numbers."""
    return [b"%d" % n for n in range(first, end)]


class QueueTests(LineCase):
    """Each element arrives once and in order."""

    def push_both(self, elements: list[bytes]) -> None:
        self.shop("LPUSH", "orders", *elements)
        self.office("LPUSH", "shop7:jobs", *elements)

    def assert_arrived(self, elements: list[bytes]) -> None:
        self.assertEqual(self.office.queue("orders"), elements)
        self.assertEqual(self.shop.queue("jobs"), elements)
        self.assertEqual(self.shop("EXISTS", "orders"), 0)
        self.assertEqual(self.office("EXISTS", "shop7:jobs"), 0)

    def test_waits_for_its_turn(self) -> None:
        """After a cut, nothing moves before the time that head office names."""
        self.start()
        self.patch(Office, "_reserve_reconnect", lambda _: 10.0)
        self.chain.cut_line()
        self.push_both([b"a"])
        self.advance(1)
        self.chain.heal()
        self.advance(8)
        self.assertEqual(self.office.queue("orders"), [])
        self.chain.reach("live")
        self.assert_arrived([b"a"])

    def test_after_a_cut(self) -> None:
        """The elements wait in their list, and both ends count them."""
        self.start()
        self.chain.cut_line()
        elements = [b"", b"\xff", b"same", b"same", *numbered(0, 300)]
        self.push_both(elements)
        for end in self.shop, self.office:
            self.assertEqual(self.chain.reach("cut", end=end).waiting, 304)
        self.chain.heal()
        self.advance(8)
        self.assert_arrived(elements)

    def test_refused_after_a_cut(self) -> None:
        """The refusal replaces the reason of the outage, and the element waits."""

        def refuse(call: Call[Any]) -> None:
            raise Forbidden("no links here")

        self.start()
        self.chain.cut_line()
        self.shop("LPUSH", "orders", "a")
        self.chain.reach("cut")
        self.chain.loses = refuse
        self.chain.heal()
        self.advance(10)
        found = self.chain.reach("cut")
        self.assertEqual({one.reason for one in found.rules}, {"no links here"})
        self.assertEqual(found.waiting, 1)

    def test_lost_answers(self) -> None:
        """Answers are lost, and some of their requests arrive late."""
        self.start()
        calls = cycle([None, None, 0.0, None, None, None, 1.5, None, None, None, None])
        self.chain.loses = lambda _: next(calls)
        for n in range(0, 100, 5):
            self.push_both(numbered(n, n + 5))
            self.advance(0.5)
        self.chain.loses = lambda _: None
        self.advance(10)
        self.assert_arrived(numbered(0, 100))

    def test_a_late_batch(self) -> None:
        """A request that arrives after its retry adds nothing."""
        self.start()
        late = iter([5.0])
        self.chain.loses = lambda c: next(late, None) if isinstance(c, Accept) else None
        self.shop("LPUSH", "orders", "a")
        self.advance(10)
        self.assertEqual(self.office.queue("orders"), [b"a"])

    def test_a_choice_for_another_list(self) -> None:
        """A choice is not valid once an import has replaced the source's list."""
        self.start()
        [line], world = self.chain.lines.values(), world_of(self.shop.nodes()[0])
        queue = Queue(Rule("receive", "jobs"), line, line, world, Terms())
        queue.waiting, received = 1, [Batch("last", 1, 5)]
        for oldest in b"counted", b"imported":
            choices: dict[str, Choice] = {queue.hold_id: "continue"}
            with self.assertRaises(WritesMissing):
                queue._resolve_conflict(Batch(digests=[oldest]), received, choices)

    def test_a_blocked_worker(self) -> None:
        """A worker that waits at head office gets an order at once."""
        self.start()
        self.office.client().send("BRPOP", "orders", 0)
        self.shop("LPUSH", "orders", "tea")
        self.advance(0.2)
        self.assertEqual(self.office.client().received(), [[b"orders", b"tea"]])

    def test_an_element_pushed_past_a_batch(self) -> None:
        """Celery puts tasks back on the right; they are neither lost nor doubled."""
        self.start()
        self.chain.loses = lambda call: 0.0 if isinstance(call, Accept) else None
        self.shop("LPUSH", "orders", "a", "b")
        self.advance(0.04)
        self.chain.cut_line()
        self.chain.loses = lambda _: None
        self.shop("RPUSH", "orders", *numbered(0, 150))
        self.chain.heal()
        self.advance(8)
        expected = [b"a", b"b", *reversed(numbered(0, 150))]
        self.assertEqual(self.office.queue("orders"), expected)

    def test_a_refused_element(self) -> None:
        """
        A refused element stops only its own queue, and the status says why.  The queue
        goes on when a client removes the element.
        """
        rules = LinkRules("shop7", send=("orders", "mails"))
        self.start(rules, office=Settings(value_bytes_max=5000))
        self.shop("LPUSH", "orders", "before", "x" * 6000, "after")
        self.shop("LPUSH", "mails", "mail")
        self.advance(10)
        self.assertEqual(self.office.queue("orders"), [b"before"])
        self.assertEqual(self.office.queue("mails"), [b"mail"])
        status = self.chain.status(self.office)
        assert status is not None
        self.assertEqual([one.state for one in status.rules], ["behind", "live"])
        self.assertIn("head office refuses the next element", status.rules[0].reason)
        self.shop("RPOP", "orders")
        self.chain.reach("live")
        self.assertEqual(self.office.queue("orders"), [b"before", b"after"])

    def check_refused_once(self, source: Cluster, name: str) -> None:
        source("LPUSH", name, Random(0).randbytes(300_000))
        self.assertIn("RPOP", str(self.chain.reach("behind").rules))
        self.advance(5)
        before = self.carried()
        for _ in range(10):
            source("LPUSH", name, "next")
            self.advance(12)
        self.assertLess(self.carried() - before, 10_000)
        self.assertLess(self.carried(), 400_000)
        source("RPOP", name)
        self.advance(1)
        self.assertEqual(source("LLEN", name), 0)

    def test_a_refused_element_is_uploaded_once(self) -> None:
        """The shop only asks whether head office would take it."""
        self.start(office=Settings(value_bytes_max=2**18))
        self.check_refused_once(self.shop, "orders")

    def test_a_refused_element_is_downloaded_once(self) -> None:
        """Head office leaves it out of its next offers."""
        self.start(shop=Settings(value_bytes_max=2**18))
        self.check_refused_once(self.office, "shop7:jobs")

    def test_a_target_that_gets_room(self) -> None:
        """The elements that a full head office has refused arrive by themselves."""
        self.start(office=Settings(data_bytes_max=50_000))
        self.office("SET", "own", "x" * 60_000)
        self.shop("LPUSH", "orders", "a", "b")
        self.assertIn("maxmemory", str(self.chain.reach("behind").rules))
        self.office("DEL", "own")
        self.chain.reach("live")
        self.assertEqual(self.office.queue("orders"), [b"a", b"b"])

    def test_a_target_that_gets_room_for_a_long_element(self) -> None:
        """
        The element arrives soon after the target gets enough room, although too little
        room has misled the shop before.
        """
        self.start(office=Settings(data_bytes_max=400_000))
        self.office("SET", "own", "x" * 300_000)
        self.shop("LPUSH", "orders", Random(0).randbytes(300_000))
        self.chain.reach("behind")
        self.advance(10)
        self.office("DEL", "own")
        self.advance(35)
        self.assertEqual(self.office("LLEN", "orders"), 1)

    def test_lists_of_others(self) -> None:
        """A shop reads neither the list that it sends to, nor one without a rule."""
        self.start()
        [line] = self.chain.lines.values()
        for rule in Rule("send", "orders"), Rule("receive", "secrets"):
            asking = ensureDeferred(line.ask(Offer(rule, [], "new")))
            self.assertRaises(Forbidden, self.chain.machines.wait, asking)

    def test_large_elements(self) -> None:
        """Elements that do not fit into one reply move in smaller batches."""
        self.start()
        elements = [bytes([n]) * 700_000 for n in range(4)]
        self.shop("LPUSH", "orders", *elements)
        self.advance(5)
        self.assertTrue(self.office.queue("orders") == elements)

    def test_a_partition_in_the_shop(self) -> None:
        """Both sides run the link, and no element is lost or arrives twice."""
        self.start(shop_nodes=2)
        self.chain.cut_line()
        self.push_both(numbered(0, 5))
        self.chain.machines.network.cut(*self.shop.names)
        self.advance(8)
        self.chain.heal()
        self.advance(40)
        for node in self.shop.nodes():
            self.shop("LPUSH", "orders", "same", at=node)
        self.office("LPUSH", "shop7:jobs", "same", "same")
        self.advance(10)
        self.chain.machines.network.heal()
        self.chain.reach("live", limit_s=150)
        self.assert_arrived([*numbered(0, 5), b"same", b"same"])

    def test_a_stalled_disk_of_the_target(self) -> None:
        """The former primary answers pulls, but without the batch in its commit."""
        self.start(shop_nodes=3)
        primary = self.shop.primaries()[0]
        disk = self.chain.machines.disks[primary.me]
        disk.is_stalled = True
        primary.committer.durable(primary.replica.touch())  # Later writes queue up.
        self.office("LPUSH", "shop7:jobs", "tea")
        self.advance(20)
        disk.is_stalled = False
        self.advance(15)
        self.assertEqual(self.shop.queue("jobs"), [b"tea"])
        self.assertEqual(self.office("LLEN", "shop7:jobs"), 0)

    def test_a_failover_of_the_target(self) -> None:
        """A batch that only the dead primary has is not sent to the next one."""
        self.start(office_nodes=2)
        primary = self.office.nodes()[0]

        def loses(call: Call[Any]) -> float | None:
            return 0.0 if isinstance(call, Accept) else None

        self.chain.machines.network.cut(*self.office.names)
        self.advance(8)
        self.chain.dials = self.office.nodes().index(primary)
        self.chain.loses = loses
        self.shop("LPUSH", "orders", "tea")
        self.advance(0.1)
        self.assertEqual(self.office("LLEN", "orders", at=primary), 1)
        self.office.kill(primary)
        self.chain.loses = lambda _: None
        self.chain.machines.network.heal()
        self.advance(20)
        self.office.start()
        self.advance(15)
        self.assertEqual(self.office.queue("orders"), [b"tea"])
        self.assertEqual(self.shop("LLEN", "orders"), 0)

    def test_a_failover_of_the_target_after_a_long_cut(self) -> None:
        """The time of the cut does not count as a wait for the dead primary."""
        for cut_s in AWAY_S - 10, AWAY_S + 10:
            self.start(office_nodes=2)
            self.lose_requests(2)
            self.chain.cut_line()
            self.advance(cut_s)
            self.chain.heal()
            self.lose_primary_with_the_batch()

    def test_a_failover_of_the_target_after_an_earlier_wait(self) -> None:
        """A batch that has waited for a member waits anew when it may have arrived."""
        self.start(office_nodes=2)
        self.office.kill(self.office.nodes()[1])
        self.lose_requests(1)
        self.advance(10)
        self.chain.cut_line()
        self.office.start()
        self.advance(AWAY_S)
        self.chain.heal()
        self.lose_primary_with_the_batch()

    def test_lost_requests_do_not_prolong_the_wait_for_a_dead_member(self) -> None:
        """The line is bad, or a web server replaces each refusal by its own page."""
        self.start(office_nodes=2)
        self.office.kill(self.office.nodes()[1])
        self.lose_requests(1)

        def loses(call: Call[Any]) -> None:
            if isinstance(call, Accept) and call.needs_all:
                raise PeerUnreachable("the request is lost")

        self.chain.loses = loses
        self.advance(AWAY_S + 20)
        self.assertEqual(self.office.queue("orders"), [b"tea"])

    def lose_requests(self, count: int) -> None:
        """Push an order, whose first requests do not reach head office."""
        lost = list[Accept]()

        def loses(call: Call[Any]) -> None:
            if isinstance(call, Accept) and len(lost) < count:
                lost.append(call)
                raise PeerUnreachable("the request is lost")

        self.chain.loses = loses
        self.shop("LPUSH", "orders", "tea")
        self.assertTrue(self.advance(10, until=lambda: len(lost) == count))

    def lose_primary_with_the_batch(self) -> None:
        """Let the only node with the order die before it answers, and return soon."""
        primary, network = self.office.nodes()[0], self.chain.machines.network
        save = QueueEnd._save

        async def save_alone(end: QueueEnd, *args: Any) -> None:
            if end.store.node is primary:
                network.cut(*self.office.names)
                self.chain.cut_line()
            await save(end, *args)

        self.patch(QueueEnd, "_save", save_alone)
        self.assertTrue(self.advance(20, until=lambda: bool(network.faults.cuts)))
        self.advance(0.1)
        self.assertEqual(self.office("LLEN", "orders", at=primary), 1)
        self.office.kill(primary)
        self.chain.heal()
        network.heal()
        self.advance(AWAY_S - 5)
        self.office.start()
        self.advance(20)
        self.assertEqual(self.office.queue("orders"), [b"tea"])
        self.assertEqual(self.shop("LLEN", "orders"), 0)
