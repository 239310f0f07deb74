"""Queues whose elements travel in pieces."""

from __future__ import annotations

from random import Random
from typing import Any

from tests.support.links.chain import ChainCase
from tests.support.links.mirror_cases import LineCase
from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.pieces import FetchPiece
from twisted_kvs.links.calls.queues import BYTES_MAX, Accept
from twisted_kvs.links.ends.store import LinkStore

LONG = Random(0).randbytes(300_000)
"""No compression makes it smaller."""


class RepeatedOfferTests(ChainCase):
    """Head office makes an offer again when the shop asks for its pieces."""

    def test_the_list_changes_between_the_offers(self) -> None:
        """An urgent job is put before the offered one; each arrives once."""
        self.start()
        urgent: list[bytes] = []

        def push_before_the_first_piece(call: Call[Any]) -> None:
            if isinstance(call, FetchPiece) and urgent:
                self.office.client().send("RPUSH", "shop7:jobs", urgent.pop())

        self.chain.loses = push_before_the_first_piece
        for number in range(4):
            jobs = [b"urgent %d" % number, Random(number).randbytes(3_000_000)]
            urgent.append(jobs[0])
            self.chain.stop_link(self.shop.nodes()[0])  # Begin with a small window.
            self.office("LPUSH", "shop7:jobs", jobs[1])
            self.advance(10)
            self.assertEqual(self.office.client().received(), [2])
            arrived = sorted(map(len, self.shop.queue("jobs")))
            self.assertEqual(arrived, [*map(len, jobs)])
            self.shop("DEL", "jobs")

    def test_a_member_of_the_shop_is_away(self) -> None:
        """The job has not been sent before, so it does not wait for that member."""
        self.start(shop_nodes=3)
        self.shop.kill(self.shop.nodes()[-1])
        self.advance(10)
        self.office("LPUSH", "shop7:jobs", LONG)
        self.advance(10)
        self.assertEqual([*map(len, self.shop.queue("jobs"))], [len(LONG)])


class BacklogTests(LineCase):
    """The cost of an element does not grow with the backlog behind it."""

    def setUp(self) -> None:
        self.reads: list[int] = []
        """The bytes in the replies of each step that a link has run."""
        run = LinkStore.run

        async def counting(store: LinkStore, *commands: Any, **options: Any) -> Any:
            replies = await run(store, *commands, **options)
            self.reads.append(_bytes_in(replies))
            return replies

        self.patch(LinkStore, "run", counting)
        self.start()

    def deliver(self, elements: list[bytes], *, jobs: bool = False) -> None:
        """Let a backlog form during a cut, and then arrive in order."""
        source, target = (self.office, self.shop) if jobs else (self.shop, self.office)
        self.chain.cut_line()
        for element in elements:
            source("LPUSH", "shop7:jobs" if jobs else "orders", element)
        self.reads.clear()
        self.chain.heal()
        self.advance(30)
        self.assertTrue(target.queue("jobs" if jobs else "orders") == elements)
        self.assertLessEqual(max(self.reads), BYTES_MAX + max(map(len, elements)) + 99)

    def test_large_elements(self) -> None:
        for jobs in False, True:
            self.deliver([b"%02d" % n * 150_000 for n in range(30)], jobs=jobs)
            self.assertLess(sum(self.reads), 4 * 30 * 300_000)

    def test_small_elements_between_large_ones(self) -> None:
        elements = [b"%02d" % n * (150_000 if n % 2 else 1) for n in range(60)]
        self.deliver(elements)
        self.assertLess(sum(self.reads), 8 * 30 * 300_000)

    def test_small_elements_travel_in_full_batches(self) -> None:
        self.deliver([b"%d" % n for n in range(300)])
        batches = {one.batch.id: len(one.elements) for one in self.calls_of(Accept)}
        self.assertEqual([*batches.values()], [100] * 3)


def _bytes_in(reply: object) -> int:
    if isinstance(reply, list):
        return sum(map(_bytes_in, reply))
    return len(reply) if isinstance(reply, bytes) else 0
