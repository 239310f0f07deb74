"""Pages of keys (R24)."""

from __future__ import annotations

import msgspec
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from tests.support.core.replica.disk import Disk
from tests.support.strategies import ACTORS
from twisted_kvs.core.causality import covers
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.core.messages.requests import Selection
from twisted_kvs.core.queries.listing import (
    PAGE_BYTES_MAX,
    KeyPage,
    find_page,
    read_keys,
)
from twisted_kvs.core.replica.pending import PendingSiblings
from twisted_kvs.core.versions import Version, rank

DELETED = None
STORES = st.dictionaries(
    st.text("ab/\U0010ffff", min_size=1, max_size=5), st.sampled_from([b"1", DELETED])
)
SELECTIONS = st.builds(
    Selection,
    prefix=st.sampled_from(["", "a", "a/", "b/a"]),
    delimiter=st.sampled_from(["", "/", "a", "/a", "b/"]),
    limit=st.integers(1, 4),
)


def siblings_of(store: dict[str, bytes | None]) -> PendingSiblings:
    """Return the durable state of a replica that has some keys."""
    disk = Disk()
    for counter, (key, value) in enumerate(store.items(), 1):
        disk.state[key] = (Version(ACTORS[0], counter, key, value, counter, {}),)
    return PendingSiblings(disk)


def expected(store: dict[str, bytes | None], selection: Selection) -> list[str]:
    """Return all entries in order, found the simplest way."""
    entries: dict[str, None] = {}
    for key in sorted(k for k, value in store.items() if value is not DELETED):
        if key.startswith(selection.prefix):
            rest = key[len(selection.prefix) :]
            ends = [n for n, one in enumerate(rest, 1) if one in selection.delimiter]
            entries[selection.prefix + rest[: min(ends, default=None)]] = None
    return list(entries)


class ListingTests(SynchronousTestCase):
    """Pages against a list of everything."""

    @given(
        STORES,
        SELECTIONS,
        st.integers(2, 5),
        st.sampled_from([1, 900, 10_000]),
    )
    def test_pages_add_up_to_the_whole_list(
        self,
        store: dict[str, bytes | None],
        selection: Selection,
        examined_max: int,
        bytes_max: int,
    ) -> None:
        """A client that follows ``next`` gets every key and folder once, in order."""
        antichains = siblings_of(store)
        listed: list[str] = []
        after: str | None = ""
        for _ in range(2 * len(store) + 2):
            assert after is not None
            page = find_page(
                antichains,
                msgspec.structs.replace(selection, after=after),
                bytes_max=bytes_max,
                examined_max=examined_max,
            )
            entries = sorted([*(key for key, _ in page.keys), *page.folders])
            self.assertLessEqual(len(entries), selection.limit)
            listed += entries
            after = page.next
            if after is None:
                break
        self.assertIsNone(after, "the list never ends")
        self.assertEqual(listed, expected(store, selection))

    def test_deleted_keys_that_are_folders_do_not_stop_a_list(self) -> None:
        """A page always gets further, also past keys that end with the delimiter."""
        store = {f"{name}/": DELETED for name in "abcdef"} | {"g/": b"1"}
        after: str | None = ""
        places = []
        while after is not None:
            page = find_page(
                siblings_of(store),
                Selection(delimiter="/", after=after),
                examined_max=2,
            )
            places.append(after)
            after = page.next
        self.assertEqual(places, sorted(set(places)))
        self.assertEqual(page.folders, ["g/"])

    def test_payload_covers_deleted_keys(self) -> None:
        """What a page depends on includes the deletions that it has passed."""
        page = find_page(siblings_of({"a": b"1", "b": DELETED}), Selection())
        self.assertTrue(covers(page.upto or {}, (ACTORS[0], 2)))

    def test_large_value_comes_alone(self) -> None:
        """A page has at most 1 MiB, but at least one key."""
        big = b"1" * PAGE_BYTES_MAX
        antichains = siblings_of({"a": b"1", "b": big, "c": b"1"})
        sizes = []
        after: str | None = ""
        while after is not None:
            page = find_page(antichains, Selection(after=after))
            sizes.append(len(page.keys))
            after = page.next
        self.assertEqual(sizes, [1, 1, 1])
        without = find_page(antichains, Selection(values=False))
        self.assertEqual(len(without.keys), 3)

    def test_named_keys_have_a_limit(self) -> None:
        """Named keys that are too large together are refused; one alone never is."""
        big = b"1" * PAGE_BYTES_MAX
        antichains = siblings_of({"a": b"1", "b": big})
        self.assertRaises(TooLarge, read_keys, antichains, Selection(keys=("a", "b")))
        page = read_keys(antichains, Selection(keys=("b",)))
        self.assertEqual(
            page, KeyPage([("b", antichains.durable("b"))], [], None, page.upto)
        )

    def test_equal_timestamps(self) -> None:
        """A list without values does not take two writes for renewals of one."""
        disk = Disk()
        disk.state["k"] = (
            Version(ACTORS[0], 1, "k", b"1", 7, {}),
            Version(ACTORS[1], 1, "k", b"2", 7, {}),
        )
        short = replace(max(disk.state["k"], key=rank), expires=8)
        disk.state["k"] = short, min(disk.state["k"], key=rank)
        for values in True, False:
            page = find_page(PendingSiblings(disk), Selection(values=values), wall_us=9)
            self.assertEqual(page.keys, [])
