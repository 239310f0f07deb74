"""Large hashes, sets and sorted sets on their way from Redis."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from tests.support.resp.redis_case import OneNodeCase
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.transfer.redis import collections as redis_collections
from twisted_kvs.transfer.redis.collections import SourceCollection
from twisted_kvs.transfer.redis_connection import Words

SCORES = {b"m%d" % n: b"%d.5" % n for n in range(2500)}


class CollectionTests(OneNodeCase):
    """A node stands in for Redis."""

    def test_parts(self) -> None:
        """The first part comes before the scan ends; large replies are made smaller."""
        self.patch(redis_collections, "SORTED_ITEMS", 1200)
        self.ask("ZADD", "z", *[word for one in SCORES.items() for word in one[::-1]])
        scans = []

        def ask(commands: Sequence[Words]) -> Iterator[object]:
            [scan] = commands
            scans.append(scan)
            yield TooLarge("") if int(scan[-1]) > 500 else self.ask(*scan)

        source = SourceCollection(ask, b"z", ValueKind.ZSET)
        parts = [(part, len(scans)) for part in source.parts()]
        places = [(part.before, part.after) for part, _ in parts]
        self.assertEqual(places, [(0, 1), (1000, 1), (2000, 0)])
        self.assertLess(parts[0][1], len(scans))
        copied = {name: x for part, _ in parts for name, x in part.items.items()}
        self.assertEqual((copied, source.flaws), (SCORES, {}))
