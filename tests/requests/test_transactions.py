"""Steps that read and write several keys, at a replica and at a proxy."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from twisted.internet.defer import Deferred, ensureDeferred

from tests.simulation.cluster_case import ClusterCase
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.requests import WRITES_MAX, Write
from twisted_kvs.requests.transactions import Transaction, Transactions

_T = TypeVar("_T")


class TransactionTests(ClusterCase):
    """A step sees its keys at one moment, and writes all or nothing."""

    def setUp(self) -> None:
        self.start(4)
        self.cluster.advance(1)
        self.all = [self.transactions(at) for at in range(4)]

    def transactions(self, at: int) -> Transactions:
        """Return what runs steps at a node."""
        node = self.node(at)
        return Transactions(
            node.runtime,
            node.group,
            keys=node.reads,
            changes=node.writes,
        )

    def begin(self, at: int, step: Callable[[Transaction], _T]) -> Deferred[_T]:
        """Run a step at a node."""
        running = ensureDeferred(self.all[at].run(step))
        return running.addCallback(lambda result: result[0])

    def end(self, at: int, step: Callable[[Transaction], _T]) -> _T:
        """Run a step at a node, and wait for its result."""
        return self.cluster.wait(self.begin(at, step))

    def test_counting(self) -> None:
        """No change is lost if steps run at the same time."""

        def count(now: Transaction) -> int:
            held = now.get("n")
            number = 1 if held is None else int(held.value) + 1
            now.put("n", str(number).encode())
            now.put(f"n{number}", b"1")
            return number

        counted: list[int] = []
        for at in (0, 0, 1, 2, 3):
            self.begin(at, count).addCallback(counted.append)
        self.cluster.advance(1)
        self.assertEqual(sorted(counted), [1, 2, 3, 4, 5])
        last = self.end(0, lambda now: (now.get("n"), now.get("n5")))
        self.assertEqual([held and held.value for held in last], [b"5", b"1"])

    def test_own_writes_through_a_proxy(self) -> None:
        """A proxy shows what its clients have written, whichever replica it asks."""
        values = iter([str(number).encode() for number in range(20)])
        for number in range(20):
            self.end(3, lambda now: now.put("k", next(values)))
            held = self.end(3, lambda now: now.get("k"))
            self.assertEqual(held and held.value, str(number).encode())

    def test_expected_keys_are_not_read(self) -> None:
        """A write may depend on whether a key has a value without reading it."""

        def create(now: Transaction) -> bool:
            if now.has("new", likely=False):
                return False
            now.put("new", b"1")
            return True

        for at in (0, 3):
            self.end(at, lambda now: now.delete("new"))
            created = [self.end(at, create) for _ in range(2)]
            self.assertEqual(created, [True, False])

    def test_limit(self) -> None:
        """A step with too many writes is refused, and writes nothing."""

        def write(now: Transaction) -> None:
            for number in range(WRITES_MAX + 1):
                now.put(f"k{number}", b"1")

        with self.assertRaises(BadRequest):
            self.end(0, write)
        self.assertIsNone(self.end(0, lambda now: now.get("k0")))

    def test_all_kinds_of_values(self) -> None:
        """A proxy reads values as replicas do: text, bytes, JSON, and their times."""
        writes = [
            Write("text", '"\u20ac"'.encode()),
            Write("json", b'{"a":[1,2.0]}'),
            Write("none", b"null"),
            Write("soon", b"1", ttl_s=100),
        ]
        self.cluster.wait(ensureDeferred(self.all[0].write(tuple(writes))))
        keys = [write.key for write in writes]

        def look(now: Transaction) -> list[object]:
            now.will_read(keys)
            return [now.get(key) for key in keys]

        self.cluster.advance(1)
        here, there = self.end(0, look), self.end(3, look)
        self.assertEqual(here, there)
        for number in range(len(keys)):
            one = self.end(3, lambda now: now.get(keys[number]))  # noqa: B023  # ends here
            self.assertEqual(here[number], one)
