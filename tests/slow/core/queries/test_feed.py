"""The feed of changes (R26): readers that move between replicas."""

from __future__ import annotations

import random
from collections.abc import Callable

from hypothesis import given
from hypothesis import strategies as st

from tests.support.core.replica_case import ReplicaCase, Station
from tests.support.outlines import no_load
from twisted_kvs.core.auth.secrets import Secrets
from twisted_kvs.core.payload import Checkpoint, PayloadCodec
from twisted_kvs.core.queries.feed import Feed, FeedPage
from twisted_kvs.core.versions import Version, visible, winner
from twisted_kvs.simulation.model.oracle import after

KEYS = ("a/1", "a/2", "b", "c")
TOKENS = PayloadCodec(Secrets([b"a secret that is long enough"]))
# What happens, the more frequent more often.
STEPS = (
    *["put", "put", "delete", "overwrite", "pull", "pull", "compact", "erase", "erase"],
    *["early", "restart", "read", "read", "read", "lose", "move"],
)
Step = tuple[str, int, int, int]


class Reader:
    """A client with a copy of all keys that begin with a prefix."""

    def __init__(
        self,
        case: ReplicaCase,
        prefix: str = "",
        *,
        examined_max: int = 100,
        bytes_max: int = 10_000,
    ) -> None:
        """Start without a copy."""
        self.case = case
        self.prefix = prefix
        self.limits = examined_max, bytes_max
        self.token = ""
        self.copy: dict[str, bytes | None] = {}
        self.resets = 0
        self._told: dict[str, Version] = {}
        self._station: Station | None = None

    def connect(self, station: Station) -> bool:
        """
        Ask a replica for the feed.

        :returns: whether it can continue without ``reset``, or with one because
            deletions are missing.
        """
        since = self._checkpoint()
        examined_max, bytes_max = self.limits
        self._station = station
        self._feed = Feed(
            self.prefix, since, examined_max=examined_max, bytes_max=bytes_max
        )
        return not self._feed.lacks(station.replica.durable.vv)

    def _checkpoint(self) -> Checkpoint | None:
        if not self.token:
            return None
        return TOKENS.decode_checkpoint(self.token, prefix=self.prefix)

    def read(self, *, lost: bool = False) -> FeedPage:
        """
        Read a page.

        :param lost: whether the connection breaks before the checkpoint arrives.
        """
        assert self._station is not None
        replica = self._station.replica
        page = self._feed.read(replica.antichains, replica.durable)
        if lost:
            self._station = None
            return page
        self._apply(page)
        if page.live:
            self.case.assertEqual(self.copy, shown(self._station, self.prefix))
        return page

    def _apply(self, page: FeedPage) -> None:
        if page.reset:
            self.copy.clear()
            self._told.clear()
            self.resets += 1
        self.case.assertEqual(len(dict(page.keys)), len(page.keys))
        for key, siblings in page.keys:
            assert key.startswith(self.prefix)
            whole = tuple(map(no_load, siblings))
            won, version = winner(whole), visible(whole)
            if won is not None:
                self._demand_no_older(key, won)
            if version is None:
                self.copy.pop(key, None)
            else:
                self.copy[key] = version.value
        self.token = TOKENS.encode_checkpoint(page.checkpoint)

    def _demand_no_older(self, key: str, version: Version) -> None:
        writes, last = self.case.oracle.writes, self._told.get(key)
        if last is not None:
            assert not after(writes[last.dot], writes[version.dot]), "went backwards"
        self._told[key] = version

    def follow(self, station: Station) -> dict[str, bytes | None]:
        """Read until the copy is what a replica shows."""
        if station is not self._station:
            self.connect(station)
        for _ in range(200):
            if self.read().live:
                return self.copy
        raise AssertionError("the feed never becomes live")


def shown(station: Station, prefix: str = "") -> dict[str, bytes | None]:
    """Return the keys that a replica shows."""
    antichains = station.replica.antichains
    found = {key: antichains.values.shown(antichains.durable(key)) for key in KEYS}
    return {
        key: version.value
        for key, version in found.items()
        if version is not None and key.startswith(prefix)
    }


def publish(station: Station, meanwhile: Callable[[], object]) -> None:
    """Do something when a commit is on disk and not published yet."""
    given = station.give()
    if given is None:
        return
    commit, done = given
    if commit.validate is not None:
        # What a stage brings is never seen early.
        station.land(given)
        return
    assert station.storage.flush()
    meanwhile()
    done.addCallback(station.results.append)
    station.stored = commit.state
    station.do(station.replica.committed, commit)


def settle(*members: Station) -> None:
    """Let deletions end, as if there were no other members."""
    for one in members:
        one.commit()
    # Report the deletion, write a seal, report it, drop it everywhere.
    for _ in range(4):
        for one in members:
            for other in members:
                if one is not other:
                    one.pull(other)
        for one in members:
            one.compact(*members, seal=one is members[0])


class TrapTests(ReplicaCase):
    """Histories that break simpler feeds."""

    def test_deletion_is_reported_after_it_was_compacted(self) -> None:
        """A reader that was away learns of a deletion that left only a grave."""
        a, b = self.stations(2)
        a.put("b")
        a.put("c")
        reader = Reader(self)
        self.assertEqual(reader.follow(a), {"b": b'"v"', "c": b'"v"'})
        a.put("b", None)
        settle(a, b)
        self.assertEqual(b.storage.count(), 1)
        self.assertEqual(reader.follow(b), {"c": b'"v"'})
        self.assertEqual(reader.resets, 1)

    def test_reset_comes_once_where_graves_do_not_reach_back(self) -> None:
        """If there were too many deletions the reader gets everything, once."""
        a, b = self.stations(2)
        for key in KEYS:
            a.put(key)
        reader = Reader(self)
        reader.follow(a)
        for key in KEYS[:3]:
            a.put(key, None)
            settle(a, b)
        self.assertEqual(reader.follow(b), {"c": b'"v"'})
        self.assertEqual(reader.resets, 2)
        a.put("c", None)
        settle(a, b)
        self.assertEqual(reader.follow(a), {})
        self.assertEqual(reader.resets, 2)

    def test_horizon_survives_a_restart(self) -> None:
        """A restarted replica knows from when on it can name deletions."""
        a, b = self.stations(2)
        for key in KEYS:
            a.put(key)
        reader = Reader(self)
        reader.follow(a)
        for key in KEYS[:3]:
            a.put(key, None)
            settle(a, b)
        # The second start reads what the first one has stored.
        b = b.restart(5)
        b.put("a/1")
        b = b.restart(6)
        self.assertEqual(reader.follow(b), {"a/1": b'"v"', "c": b'"v"'})
        self.assertEqual(reader.resets, 2)

    def test_replica_that_dropped_its_data_begins_anew(self) -> None:
        """A demoted replica forgets its graves; a promotion brings none back."""
        a, b = self.stations(2)
        a.put("b", None)
        settle(a, b)
        self.assertEqual((b.storage.count_graves(), b.replica.durable.horizon), (1, {}))
        b.do(b.replica.forget_all, random.Random(9))
        b.commit()
        self.assertEqual((b.storage.count_graves(), b.replica.durable.horizon), (0, {}))
        b.replica.set_holds_all(True)
        b.pull(a)
        self.assertEqual(b.replica.durable.horizon, a.replica.durable.floor)

    def test_full_join_removes_keys_without_a_grave(self) -> None:
        """A replica that was away too long cannot name what was deleted meanwhile."""
        a, b, away = self.stations(3)
        a.put("b")
        away.pull(a)
        reader = Reader(self)
        reader.follow(away)
        a.put("b", None)
        settle(a, b)
        away.pull(a)
        self.assertEqual(reader.follow(away), {})
        self.assertEqual(reader.resets, 2)

    def test_deletion_leaves_a_grave_beside_a_concurrent_write(self) -> None:
        """A value that a deletion has beaten is reported when the deletion ends."""
        removed, a, b = self.stations(3)
        a.put("b", at=5)
        b.pull(a)
        reader = Reader(self, examined_max=1)
        reader.follow(b)
        removed.put("b", b'"old"', at=3)
        a.put("b", None, at=6)
        b.pull(a)
        a.pull(b)
        b.pull(removed)
        # The first change is the old write, but the deletion wins.
        self.assertFalse(reader.read().live)
        self.assertEqual(reader.copy, {})
        self.assertEqual(a.compact(a, b), 1)
        b.pull(a)
        b.compact(a, b, seal=False)
        self.assertEqual(b.storage.count(), 1)
        self.assertEqual(reader.follow(b), {"b": b'"old"'})

    def test_graves_stay_until_the_horizon_is_published(self) -> None:
        """A page is complete while the commit that raises the horizon is under way."""
        a, b = self.stations(2)
        for key in KEYS:
            a.put(key)
        b.pull(a)
        reader = Reader(self)
        reader.follow(b)
        for key in KEYS[:2]:
            a.put(key, None)
            settle(a, b)
        a.put("b", None)
        b.pull(a)
        a.pull(b)
        self.assertEqual(a.compact(a, b), 1)
        b.pull(a)
        b.replica.compact(["b"], b.vv, seal=False)
        publish(b, reader.read)
        self.assertEqual(reader.copy, {"c": b'"v"'})
        self.assertNotEqual(b.replica.durable.horizon, {})
        reader.follow(b)
        self.assertEqual(reader.resets, 1)

    def test_page_may_show_more_than_its_checkpoint(self) -> None:
        """A replica continues the feed only if it has all that the reader received."""
        a, b, c = self.stations(3)
        reader = Reader(self, examined_max=1)
        reader.follow(a)
        a.put("b", b"1", at=1)
        b.put("b", b"2", at=2)
        c.pull(a)
        a.pull(b)
        self.assertFalse(reader.read().live)
        self.assertEqual(reader.copy, {"b": b"2"})
        self.assertFalse(reader.connect(c))
        c.pull(b)
        self.assertTrue(reader.connect(c))
        self.assertEqual(reader.follow(c), {"b": b"2"})
        self.assertEqual(reader.resets, 1)

    def test_replica_that_cannot_catch_up_begins_anew(self) -> None:
        """An older state comes only after ``reset``."""
        a, b = self.stations(2)
        a.put("b", b"1")
        b.pull(a)
        a.put("b", b"2")
        reader = Reader(self)
        reader.follow(a)
        self.assertFalse(reader.connect(b))
        self.assertEqual(reader.follow(b), {"b": b"1"})
        self.assertEqual(reader.resets, 2)

    def test_page_without_its_checkpoint_comes_again(self) -> None:
        """A reader that drops what came after its checkpoint misses nothing."""
        (a,) = self.stations(1)
        reader = Reader(self)
        reader.follow(a)
        a.put("b")
        reader.read(lost=True)
        self.assertEqual(reader.copy, {})
        self.assertEqual(reader.follow(a), {"b": b'"v"'})

    def test_change_during_the_listing_is_reported(self) -> None:
        """A key changes after its page, and before the listing ends."""
        (a,) = self.stations(1)
        a.put("b")
        a.put("c")
        reader = Reader(self, examined_max=1)
        reader.connect(a)
        self.assertEqual([key for key, _ in reader.read().keys], ["b"])
        a.put("b", None)
        self.assertEqual(reader.follow(a), {"c": b'"v"'})

    def test_round_ends_while_clients_write(self) -> None:
        """Changes of a busy writer do not keep those of others from the reader."""
        a, b = self.stations(2)
        reader = Reader(self, examined_max=1)
        reader.follow(a)
        b.put("b")
        a.put("c")
        a.pull(b)
        for _ in range(2):
            reader.read()
            a.put("c")
        self.assertIn("b", reader.copy)

    def test_reader_catches_up_while_clients_write_other_keys(self) -> None:
        """
        A reader catches up even if clients change more keys between two pages than a
        page can report.
        """
        (a,) = self.stations(1)
        reader = Reader(self, "a/", examined_max=1)
        reader.follow(a)
        for _ in range(3):
            a.put("b")
            a.put("c")
            page = reader.read()
        self.assertTrue(page.live)

    def test_reader_can_ask_for_future_changes_only(self) -> None:
        """A checkpoint at the durable VV leaves out everything before."""
        (a,) = self.stations(1)
        a.put("b")
        vv = a.replica.durable.vv
        feed = Feed("", Checkpoint("", vv, vv))
        a.put("c")
        page = feed.read(a.replica.antichains, a.replica.durable)
        self.assertEqual([key for key, _ in page.keys], ["c"])
        self.assertEqual((page.reset, page.live), (False, True))

    def test_reader_can_go_on_with_some_of_its_keys(self) -> None:
        """A checkpoint holds for a longer prefix, also during the first listing."""
        (a,) = self.stations(1)
        for key in KEYS:
            a.put(key)
        for pages in (1, 3, 9):
            everything = Reader(self, examined_max=1)
            everything.connect(a)
            for _ in range(pages):
                everything.read()
            some = Reader(self, "a/")
            some.token = everything.token
            some.copy = {k: v for k, v in everything.copy.items() if k < "b"}
            self.assertEqual(some.follow(a), {"a/1": b'"v"', "a/2": b'"v"'})
            self.assertEqual(some.resets, 0)

    def test_payload_covers_what_a_page_does_not_show(self) -> None:
        """A client that got a page depends on deletions, too."""
        (a,) = self.stations(1)
        a.put("b")
        a.put("b", None)
        page = Feed("").read(a.replica.antichains, a.replica.durable)
        self.assertEqual((page.keys, page.upto), ([], a.vv))


class RoamingTests(ReplicaCase):
    """Readers against what the replicas show."""

    HISTORIES = st.lists(
        st.tuples(
            st.sampled_from(STEPS),
            st.integers(0, 2),
            st.integers(0, 2),
            st.integers(0, 3),
        ),
        min_size=20,
        max_size=80,
    )

    @given(HISTORIES, st.sampled_from(["", "a/"]), st.integers(1, 3), st.booleans())
    def test_copy_is_what_the_replica_shows(
        self, steps: list[Step], prefix: str, examined_max: int, small: bool
    ) -> None:
        """A reader may break off and resume at any replica, at any time."""
        super().setUp()
        stations = self.stations(3)
        reader = Reader(
            self, prefix, examined_max=examined_max, bytes_max=1 if small else 10_000
        )
        reader.connect(stations[0])
        for number, step in enumerate(steps):
            self.step(stations, reader, number, step)
        for one in stations:
            one.commit()
        for _ in range(2):
            for one in stations:
                for other in stations:
                    if one is not other:
                        one.pull(other)
        for station in stations:
            reader.connect(station)
            reader.follow(station)

    def step(
        self, stations: list[Station], reader: Reader, number: int, step: Step
    ) -> None:
        """Let one thing happen."""
        what, i, j, k = step
        one, other, key = stations[i], stations[j], KEYS[k]
        value = b"%d" % number
        match what:
            case "put" | "delete":
                one.put(key, value if what == "put" else None, at=1 + j)
            case "overwrite":
                payload = one.read(key).payload
                one.put(key, value, payload, at=1 + j, durable=False)
            case "pull" if one is not other:
                one.commit()
                one.pull(other)
            case "compact":
                one.commit()
                one.compact(*stations)
            case "erase":
                one.put(key, None, one.read(key).payload, at=9, durable=False)
                # Often one replica is away meanwhile, or was removed.
                settle(*(stations if one is other else (one, other)))
            case "early":
                one.put(key, value, at=1 + j, durable=False)
                reader.connect(one)
                if not reader._feed.lacks(one.replica.durable.vv):
                    publish(one, reader.read)
            case "restart":
                stations[i] = one.restart(100 + number)
                if reader._station is one:
                    reader.connect(stations[i])
            case "read" | "lose" if reader._station is not None:
                reader.read(lost=what == "lose")
            case "move" if not reader.connect(one) and k:
                # The replica pulls first, or the reader gets everything.
                one.commit()
                for peer in stations:
                    if peer is not one:
                        one.pull(peer)
