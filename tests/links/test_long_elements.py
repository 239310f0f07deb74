"""Queues whose elements travel in pieces."""

from __future__ import annotations

from random import Random
from typing import Any

from tests.links.chain import ChainCase
from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.pieces import FetchPiece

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
