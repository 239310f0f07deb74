"""Data directories to split, and what they hold."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

from tests.support.storage.commits import NAME, A, Commits, hash_of, listed, run_of
from twisted_kvs.core.auth.secrets import DEFAULT_SECRET, Secrets
from twisted_kvs.core.causality import Name
from twisted_kvs.core.keys.rows import BULK_SEALS, CATALOG, is_clear
from twisted_kvs.core.replica.state import ReplicaState
from twisted_kvs.core.versions import Version
from twisted_kvs.groups.processes.splitting import directory_of, prepare
from twisted_kvs.slots import WHOLE, SlotRange
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.thread import CallersThread

SECRETS = Secrets([DEFAULT_SECRET])


class Held(NamedTuple):
    """What the stores of a machine have together."""

    states: list[ReplicaState | None]
    """Equal ones only once."""
    versions: list[Version]


class StoppedMachine(NamedTuple):
    """The data directory of a machine that does not run."""

    root: Path
    name: Name = NAME
    secrets: Secrets = SECRETS

    def prepare(self, groups: int) -> None:
        """Do what a start with so many groups does to it."""
        prepare(self.root, groups, name=self.name, secrets=self.secrets).close()

    def store(self, slot_range: SlotRange = WHOLE) -> SqliteStorage:
        """Return the store of a group, not open yet."""
        return SqliteStorage(
            directory_of(self.root, slot_range),
            name=self.name,
            fingerprints=self.secrets.labelled(slot_range.label).fingerprints,
            thread=CallersThread(),
        )

    @contextmanager
    def opened(self, slot_range: SlotRange = WHOLE) -> Iterator[SqliteStorage]:
        """Open the store of a group, as its process does."""
        store = self.store(slot_range)
        store.open()
        with closing(store):
            yield store

    def fill(self, keys: int) -> Held:
        """Make a store without groups."""
        with self.opened() as store:
            store.commit(Commits().of(insert=run_of(A, range(1, keys + 1), keys=keys)))
        return self.held(1)

    def held(self, groups: int) -> Held:
        """Read all groups; each must have its own keys only."""
        states, versions = [], []
        for slot_range in SlotRange.all_of(groups):
            with closing(self.store(slot_range)) as store:
                states.append(store.open())
                if states[-1] is None:
                    continue
                with closing(store.snapshot()) as snapshot:
                    own = listed(snapshot)
                assert store.result.live_hash == hash_of(own)
                # Each group has the catalog and the clears, and a part of a bulk seal.
                shared = [v for v in own if v.key == CATALOG or is_clear(v.key)]
                own = [v for v in own if v not in shared and v.key[0] != BULK_SEALS]
                assert all(slot_range.has(one.key) for one in own)
                if not slot_range.number:
                    own += shared
                versions += own
        distinct = [state for state, _ in groupby(states)]
        return Held(distinct, sorted(versions, key=lambda one: one.dot))

    def names(self) -> set[str]:
        """Return what is directly in it, except for a half-written identity."""
        return {path.name for path in self.root.iterdir()} - {"kvs.identity.new"}

    def files(self) -> dict[Path, bytes | None]:
        """Return every byte in it."""
        found = self.root.rglob("*")
        return {path: path.read_bytes() if path.is_file() else None for path in found}
