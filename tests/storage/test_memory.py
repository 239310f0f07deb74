"""The store in memory: the contract."""

from __future__ import annotations

from twisted_kvs.storage.api import Storage
from twisted_kvs.storage.memory import MemoryStorage

from . import changes, contract, deletes, listings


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
