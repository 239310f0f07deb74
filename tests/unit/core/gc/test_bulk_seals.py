"""A bulk seal has the effect of its seals, by whichever way it comes (R9)."""

from __future__ import annotations

from random import Random

from msgspec.structs import replace

from tests.support.core.replica_case import ReplicaCase, Station
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.gc.bulk_seals import BulkSeal
from twisted_kvs.core.queries.feed import Feed
from twisted_kvs.core.replica.operations.returned_writes import ReturnedWrites
from twisted_kvs.core.versions import version_hash
from twisted_kvs.simulation.checks.invariants import minted

KEYS = [f"k{number:02}" for number in range(16)]


def follow(feed: Feed, station: Station) -> list[str]:
    """Return the keys of all pages, up to the present."""
    replica, keys = station.replica, []
    while not feed.is_live(replica.durable.vv):
        keys += [key for key, _ in feed.read(replica.antichains, replica.durable).keys]
    return keys


class BulkSealTests(ReplicaCase):
    """``a`` has sealed ``KEYS``; ``b`` has their tombstones, ``c`` their values."""

    def setUp(self) -> None:
        super().setUp()
        self.a, self.b, self.c, writer = self.stations(4)
        for key in KEYS:
            writer.put(key)
        self.c.pull(writer)
        for key in KEYS:
            writer.put(key, None, at=5)
        self.a.pull(writer)
        self.b.pull(writer)
        self.a.replica.compact(KEYS, writer.vv, seal=True, in_bulk=True)
        [self.bulk] = self.a.replica.uncommitted()
        for seal in BulkSeal.of(self.bulk).seals():
            self.oracle.unstored.add(seal.dot)
            self.oracle.mint(minted(seal))
        self.oracle.mint(minted(self.bulk))
        self.a.commit()

    def assert_sealed(self, station: Station) -> None:
        station.commit()
        station = station.restart(9)
        self.assertEqual([station.value(key) for key in KEYS], [None] * len(KEYS))
        station.fold()
        self.assertEqual((station.vv, station.storage.count()), (self.a.vv, 1))
        self.assertEqual(station.storage.result, self.a.storage.result)
        self.assertEqual(station.storage.usage, self.a.storage.usage)

    def take_in_parts(self, station: Station, sender: Station) -> None:
        delta = sender.delta(station.vv, session=1)
        station.do(station.replica.finish_stage, station.stage(delta, delta.versions))

    def test_push(self) -> None:
        """One row is left, also after a restart."""
        self.assertEqual(self.b.push(self.bulk).taken, 1)
        self.assert_sealed(self.b)

    def test_delta(self) -> None:
        """The same after a pull."""
        self.b.pull(self.a)
        self.assert_sealed(self.b)

    def test_stage(self) -> None:
        """The same after a pull in parts."""
        self.take_in_parts(self.b, self.a)
        self.assert_sealed(self.b)

    def test_tombstones_in_a_stage(self) -> None:
        """The values that they hide are still stored, and must not return."""
        self.take_in_parts(self.c, self.b)
        self.c.push(self.bulk)
        self.assert_sealed(self.c)

    def test_below_the_floor(self) -> None:
        """A node without the tombstones refuses the push, and takes a full join."""
        self.assertTrue(self.c.push(self.bulk).gap)
        self.c.pull(self.a)
        self.assert_sealed(self.c)

    def test_passed_on(self) -> None:
        """That full join may come from a replica that only got the push."""
        self.b.push(self.bulk)
        self.b.commit()
        self.assertTrue(self.b.delta(self.c.vv).full)

    def test_concurrent_writes(self) -> None:
        """They stay, as they do beside a seal."""
        self.b.put("k00", b"1", at=9)
        self.b.push(self.c.put("k01", b"2", at=2).version, self.bulk)
        self.b.commit()
        self.a.pull(self.b)
        for one in self.a, self.b:
            self.assertEqual([one.value(key) for key in KEYS[:3]], [b"1", b"2", None])

    def test_feed(self) -> None:
        """A reader that has the values hears of each delete once, in any pages."""
        for size in 1, 5, 16, 17:
            feed = Feed("", examined_max=size)
            self.assertEqual(follow(feed, self.c), KEYS)
            self.assertEqual(follow(feed, self.a), KEYS)

    def test_damage(self) -> None:
        """A changed name must not delete another key."""
        value = (self.bulk.value or b"").replace(b"k07", b"k70")
        damaged = replace(self.bulk, value=value)
        self.assertRaises(ValueDamaged, BulkSeal.of, damaged)
        self.assertNotEqual(version_hash(damaged), version_hash(self.bulk))

    def test_full_disk(self) -> None:
        """A bulk seal is no new data, which a nearly full disk would refuse."""
        self.b.push(self.bulk)
        commit = self.b.replica.take_commit()
        assert commit is not None and self.b.storage._writer is not None
        self.assertEqual(self.b.storage._writer.value_bytes(commit), (0, 0))

    def test_given_up(self) -> None:
        """If it returns as a lost write, its keys get seals that the feed reports."""
        self.a.replica.cuts.hear({self.bulk.actor: 0})
        copies = ReturnedWrites(self.a.replica, Random(7)).write(self.bulk.key)
        sealed = [one.key for one in copies if one.is_seal]
        self.assertEqual(sealed, [*KEYS, self.bulk.key])
