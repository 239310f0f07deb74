"""Values that expire (R27), in a cluster of real nodes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from tests.support.requests.write.change_case import (
    BATCH,
    DELETE,
    NO_VALUE,
    PUT,
    ChangeCase,
    header,
)
from twisted_kvs.core.messages.options import ReadOptions, RequestOptions
from twisted_kvs.core.messages.requests import Operation, Selection, Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.web.answers import EXPIRES, Answers

HOUR_US = 3600 * 1_000_000


class ExpiryTests(ChangeCase):
    """Values with a time to live."""

    def lend(self, at: int, key: str, seconds: int) -> None:
        """Write a value that expires."""
        self.ask(at, PUT, Write(key, b'"lent"', ttl_s=seconds))

    def shown(self, key: str) -> list[object]:
        """Return what each node shows."""
        return [self.value(node, key) for node in range(4)]

    def stored(self) -> list[int]:
        """Return how many versions each replica has."""
        return [self.node(node).storage.count() for node in range(3)]

    def test_every_node_hides_it(self) -> None:
        """Every node hides a value when it expires, but not earlier."""
        answer = self.ask(3, PUT, Write("k", b'"lent"', ttl_s=5))
        told = header(answer, EXPIRES)
        self.cluster.advance(4)
        self.assertEqual(self.shown("k"), ["lent"] * 4)
        read = Answers(self.node(0)).get("k", EMPTY_PAYLOAD)
        self.assertEqual(header(self.cluster.wait(read), EXPIRES), told)
        self.cluster.advance(1)
        self.assertEqual(self.shown("k"), [None] * 4)

    def test_it_counts_as_deleted(self) -> None:
        """Lists, versions and conditions treat an expired value as deleted."""
        self.lend(0, "k", 1)
        self.cluster.advance(1.1)
        for selection in (Selection(), Selection(keys=("k",))):
            options = RequestOptions(read=ReadOptions(selection=selection))
            listing = Answers(self.node(1)).list_entries(
                Operation.KEYS, "", EMPTY_PAYLOAD, options
            )
            keys = msgspec.json.decode(self.cluster.wait(listing).body)["keys"]
            self.assertEqual([one for one in keys if "deleted" not in one], [])
        listing = Answers(self.node(1)).list_entries(
            Operation.VERSIONS, "k", EMPTY_PAYLOAD, RequestOptions()
        )
        [version] = msgspec.json.decode(self.cluster.wait(listing).body)["versions"]
        self.assertNotIn("value", version)
        self.assertEqual((version["deleted"], version["shown"]), (True, False))
        self.assertEqual(self.ask(2, PUT, Write("k", b"1", NO_VALUE)).status, 201)
        self.assertEqual(self.shown("k"), [1] * 4)

    def test_a_delete_holds_for_nodes_whose_clocks_are_behind(self) -> None:
        """A delete also removes the value for nodes where it has not expired yet."""
        self.trust_own_clocks()
        self.cluster.skew_us[self.names[0]] = HOUR_US
        self.lend(1, "k", 60)
        self.cluster.advance(0.1)
        self.assertEqual(self.shown("k"), [None, "lent", "lent", "lent"])
        self.assertEqual(self.ask(0, DELETE, Write("k")).status, 200)
        self.cluster.advance(0.1)
        self.assertEqual(self.shown("k"), [None] * 4)

    def test_a_write_renews_it(self) -> None:
        """A new value is kept, even if it is concurrent with the old one's removal."""
        self.lend(0, "k", 2)
        self.cluster.advance(1)
        self.simulation.injector.partition(0b0100)
        self.ask(2, PUT, Write("k", b'"renewed"'))
        self.cluster.advance(30)
        self.simulation.injector.heal()
        self.cluster.advance(10)
        self.assertEqual(self.shown("k"), ["renewed"] * 4)

    def test_it_is_removed_when_all_clocks_have_passed(self) -> None:
        """An expired value stays on disk while the clock of one node is behind."""
        self.trust_own_clocks()
        self.cluster.skew_us[self.names[1]] = -HOUR_US
        self.lend(0, "k", 10)
        self.cluster.advance(60)
        self.assertEqual(self.value(0, "k"), None)
        self.assertEqual(self.value(1, "k"), "lent")
        self.assertEqual(self.stored(), [1] * 3)
        del self.cluster.skew_us[self.names[1]]
        self.cluster.advance(60)
        self.assertEqual(self.shown("k"), [None] * 4)
        self.assertEqual(self.stored(), [0] * 3)

    def test_many_expire_together(self) -> None:
        """All expired values are removed, not only a first part."""
        for batch in range(3):
            writes = [Write(f"{batch}/{n}", b"1", ttl_s=2) for n in range(500)]
            self.ask(0, BATCH, *writes)
        self.cluster.advance(60)
        self.assertEqual(self.stored(), [0] * 3)

    def test_what_cannot_be_removed_is_not_read_again(self) -> None:
        """While a member's disk is full, each expired value is checked only once."""
        self.simulation.injector.full(2, True)
        looked: list[str] = []
        compact = Replica.compact

        def count(replica: Replica, keys: list[str], *args: Any, **more: Any) -> Any:
            looked.extend(keys)
            return compact(replica, keys, *args, **more)

        self.patch(Replica, "compact", count)
        for number in range(20):
            self.lend(0, f"{number}", 1)
            self.cluster.advance(5)
        self.assertEqual(self.stored()[0], 20)
        self.assertLessEqual(len(looked), 20)


class PaceTests(ChangeCase):
    """A store that is written faster than slices with pauses could clean it."""

    def most_stored(self, *rounds: Callable[[str], Write]) -> int:
        """Write 90 keys in 18 seconds; return the most that a replica had."""
        self.start(
            2, k=2, compact_versions=1, compact_pause_s=1, compact_interval_s=0.4
        )
        most = 0
        for number in range(45):
            for make in rounds:
                self.ask(1, BATCH, *[make(f"{key}{number}") for key in "ab"])
            self.cluster.advance(0.4)
            most = max(most, *[self.node(n).storage.count() for n in (0, 1)])
        return most

    def test_expired_values(self) -> None:
        """Values that expire are removed as fast as they come."""
        self.assertLess(self.most_stored(lambda key: Write(key, b"1", ttl_s=1)), 45)

    def test_deleted_values(self) -> None:
        """Deleted values are removed as fast as they come."""
        self.assertLess(self.most_stored(lambda key: Write(key, b"1"), Write), 45)
