"""Faults of the line between a shop and head office, and of who runs the link."""

from __future__ import annotations

import math
import re
from itertools import count
from typing import Any

from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.reports import Report
from twisted_kvs.simulation.checks.link_status import BLIND_S, LAST_SECONDS
from twisted_kvs.simulation.testbed import operation

from .testbed import LinkedShop, LinkTestbed

PROXIES = {
    "none": (math.inf, False, 64 * 1024),
    "tunnel": (math.inf, False, 16_000),
    "nginx": (2**20, True, 2**22),
    "strict": (300_000, True, 64 * 1024),
}
"""The longest request, whether it is buffered whole, and the buffer for answers."""
_TWO_SHOPS = re.compile(r"(another|other|second|two|several) (shop|cluster)|same file")


class LineFaults:
    """Slows down and cuts the lines, and ends that."""

    def __init__(self, testbed: LinkTestbed) -> None:
        self._testbed = testbed
        self.flapping: dict[LinkedShop, float] = {}
        """For how long the lines work that are cut again and again."""

    @operation
    def slow_line(self, shop: int, kbit: int, proxy: str = "none") -> None:
        """Give a line a speed for good, and one of ``PROXIES``."""
        wire = self._testbed.shop(shop).branch.wire
        wire.request_bytes_max, wire.buffers_requests, wire.buffer_bytes = PROXIES[
            proxy
        ]
        wire.set_speed(kbit)

    @operation
    def delay_line(self, shop: int, milliseconds: int) -> None:
        self._testbed.shop(shop).branch.delay_s = milliseconds / 1000

    @operation
    def cut_line(self, shop: int, silently: bool = False) -> None:
        """Cut a line; unless ``silently``, that resets its connections."""
        one = self._testbed.shop(shop)
        self.heal_line(shop)
        one.branch.wire.is_silent = silently
        if silently:
            one.statuses.blind_until = self._testbed.now + BLIND_S
        one.branch.cut_line()
        self._testbed.events["line cut"] += 1
        self._testbed.cluster.advance(0.001)

    @operation
    def heal_line(self, shop: int) -> None:
        one = self._testbed.shop(shop)
        one.branch.wire.is_silent = False
        one.branch.heal()
        if one in self.flapping:
            one.branch.cut_repeatedly(up_s=self.flapping[one], down_s=1)

    @operation
    def flap(self, shop: int, up_s: int) -> None:
        """From now on, cut a line again and again, also while the history settles."""
        self.flapping[self._testbed.shop(shop)] = up_s
        self.heal_line(shop)

    @operation
    def lose_answer(self, shop: int, after_calls: int, late_s: float) -> None:
        """Lose the answer to a call after ``after_calls``; the call arrives late."""
        numbers = count()

        def loses(call: Call[Any]) -> float | None:
            is_lost = not isinstance(call, Report) and next(numbers) == after_calls
            self._testbed.events["answer lost"] += is_lost
            return late_s if is_lost else None

        self._testbed.shop(shop).branch.loses = loses

    @operation
    def dial(self, shop: int, node: int) -> None:
        """New connections reach another node of head office; 0 is the primary."""
        self._testbed.shop(shop).branch.dials = node

    @operation
    def second_link(self, shop: int) -> None:
        """Each node of a shop runs the link, as two primaries do after a partition."""
        self._testbed.shop(shop).branch.everywhere = True

    def repair(self) -> None:
        """End all faults of the lines but their speed and their repeated cuts."""
        for index, shop in enumerate(self._testbed.shops):
            shop.branch.loses, shop.branch.everywhere = lambda _: None, False
            self.delay_line(index, 5)
            self.heal_line(index)

    def run_twin(self, shop: LinkedShop) -> None:
        """Run a second shop with the same file for a minute; head office names that."""
        testbed, branch = self._testbed, shop.branch
        shop.statuses.blind_until = math.inf
        branch.shops.append(twin := testbed.start_stranger(shop.end.machines.settings))
        twin("SET", "sale:twin", "twin")
        reasons = set[str]()
        for _ in range(60):
            testbed.wait(1)
            status = branch.status(testbed.office)
            reasons.update(rule.reason for rule in (status.rules if status else ()))
        for node in twin.nodes():
            branch.stop_link(node)
            twin.machines.kill(node.me, keep_disk=False)
        shop.statuses.blind_until = testbed.now + LAST_SECONDS
        is_named = any(map(_TWO_SHOPS.search, reasons))
        shop.end.demand("link status", "" if is_named else f"two shops: {reasons}")
