"""A TTL keeps its length between ends whose clocks differ."""

from __future__ import annotations

from typing import Any

from tests.support.links.chain import Cluster
from tests.support.links.mirror_cases import CheckCase, fill_hash
from tests.support.links.status_cases import StatusCase

TTL_S, HOURS_S = 600, 7200.4
KEYS = "text", "small", "large", "list"


class WrongClockTests(StatusCase, CheckCase):
    """Both ends write keys and fields with a TTL of ten minutes."""

    def directions(self) -> list[tuple[Cluster, str, Cluster, str]]:
        """Return the source and the target of each mirror, with their prefixes."""
        return [
            (self.office, "price:", self.shop, "price:"),
            (self.shop, "sale:", self.office, "shop7:sale:"),
        ]

    def write(self) -> None:
        for source, prefix, _, _ in self.directions():
            source("SET", f"{prefix}text", "tea")
            source("HSET", f"{prefix}small", "f1", 1, "f2", 2)
            fill_hash(source, f"{prefix}large")
            source("RPUSH", f"{prefix}list", *range(1500))
            for key in KEYS:
                source("EXPIRE", prefix + key, TTL_S)
            for key in "small", "large":
                source("HEXPIRE", prefix + key, TTL_S, "FIELDS", 1, "f1")

    def ttls(self, end: Cluster, prefix: str) -> list[Any]:
        fields = "FIELDS", 3, "f1", "f2", "f7"
        return [end("TTL", prefix + key) for key in KEYS] + [
            ttl for key in KEYS[1:3] for ttl in end("HTTL", prefix + key, *fields)
        ]

    def assert_same_ttls(self) -> None:
        self.advance(5)
        self.chain.reach("live")
        for source, prefix, target, copy in self.directions():
            wanted, found = self.ttls(source, prefix), self.ttls(target, copy)
            self.assertGreater(min(wanted[:5]), TTL_S / 2)
            for one, other in zip(wanted, found, strict=True):
                self.assertApproximates(one, other, 2 * (one > 0), (wanted, found))

    def test_whole_values_and_patches(self) -> None:
        """Mirrors are live, and a check finds nothing to repair."""
        for ahead_s in -HOURS_S, HOURS_S:
            self.start()
            self.set_clock(self.shop, ahead_s)
            self.advance(2)
            self.write()
            self.assert_same_ttls()
            for source, prefix, _, _ in self.directions():
                source("HEXPIRE", f"{prefix}large", 400, "FIELDS", 1, "f7")
            self.assert_same_ttls()
            self.assertEqual(self.restart_link(), 0)
            self.assert_same_ttls()

    def test_repairs(self) -> None:
        """A check copies keys and fields with their converted times."""
        self.start()
        self.set_clock(self.shop, HOURS_S)
        self.advance(2)
        self.write()
        self.assert_same_ttls()
        for _, _, target, copy in self.directions():
            self.tamper(target, "DEL", f"{copy}text")
            self.tamper(target, "HDEL", f"{copy}large", "f1")
        self.assertEqual(self.restart_link(), 4)
        self.assert_same_ttls()

    def test_the_clock_jumps(self) -> None:
        """Mirrored keys that have expired early return, while the clock stays wrong."""
        self.start()
        self.office("SET", "price:offer", 1, "EX", TTL_S)
        self.advance(1)
        self.set_clock(self.shop, HOURS_S)
        self.advance(15)
        self.assertApproximates(self.shop("TTL", "price:offer"), TTL_S - 16, 3)
