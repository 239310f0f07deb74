"""The store in memory: the contract."""

from __future__ import annotations

from msgspec.structs import replace

from twisted_kvs.storage import memory
from twisted_kvs.storage.api import Storage
from twisted_kvs.storage.memory import MemoryStorage

from . import changes, contract, deletes, listings
from .commits import A, B, version


class _Memory(contract.StorageCase):
    storage: MemoryStorage

    def make(self) -> Storage:
        return MemoryStorage()

    def again(self) -> Storage:
        return self.storage

    def crash(self) -> Storage:
        self.storage.close()
        return self.storage


class MemoryTests(
    _Memory,
    contract.StorageContract,
    deletes.DeletesContract,
    listings.ListingsContract,
    changes.ChangesContract,
):
    """The contract of all stores."""


class HidingTests(_Memory):
    """Listings need not pass over expired values."""

    def setUp(self) -> None:
        self.patch(memory, "HIDDEN_AT_ONCE", 2)
        super().setUp()
        values = [version(A, n, key) for n, key in enumerate("abcde", 1)]
        self.put(*[replace(one, expires=20) for one in values], version(B, 1, "e"))

    def unhidden(self, wall_us: int) -> str:
        self.storage.hide_expired(wall_us, age_us=0)
        return "".join(self.storage.keys("", 9))

    def test_hidden_in_slices(self) -> None:
        """Unless a sibling lasts; reads by key still find them."""
        found = [self.unhidden(wall_us) for wall_us in (19, 20, 20, 20)]
        self.assertEqual(found, ["abcde", "cde", "e", "e"])
        self.put(replace(version(A, 6, "late"), expires=10))
        self.assertEqual((self.unhidden(20), self.held("a")), ("e", [(A, 1)]))

    def test_clock_is_set_back(self) -> None:
        """The store says that it hides values until it shows all of them again."""
        for _ in range(3):
            self.unhidden(20)
        found = [(self.unhidden(19), self.storage.hides_readable(19)) for _ in range(3)]
        self.assertEqual(found, [("de", True), ("bcde", True), ("abcde", False)])
