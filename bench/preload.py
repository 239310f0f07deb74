"""
Stores with many keys, written directly: real replicas and real storage, no HTTP.

The first node mints the writes, the others apply them as deltas, so what is on disk is
what nodes would have written that were up at the time.
"""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_kvs.core.auth.secrets import DEFAULT_SECRET, Secrets
from twisted_kvs.core.causality import Name
from twisted_kvs.core.cluster.view import ReplicaCount, View
from twisted_kvs.core.messages.peer import Delta, Standing
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.replica.records.membership import fresh_state
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.replica.state import CommitResult
from twisted_kvs.core.settings import Settings
from twisted_kvs.core.versions import Version
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.thread import CallersThread

from .load import key_name, value_text
from .wire import Address

BATCH = 1000


class Store:
    """One node's store, open."""

    def __init__(
        self, directory: Path, name: str, *, view: Sequence[Address], replicas: int
    ) -> None:
        """Open it, or make it."""
        self._storage = SqliteStorage(
            directory,
            name=Name(name),
            fingerprints=Secrets([DEFAULT_SECRET]).fingerprints,
            thread=CallersThread(),
        )
        stored = self._storage.open()
        if stored is None:
            first = View.start([Name(member.name) for member in view])
            stored = fresh_state(first, ReplicaCount(1, replicas))
        self.replica = Replica(
            name=Name(name),
            reader=self._storage,
            stored=stored,
            rng=random.SystemRandom(),
            graves_min=Settings().graves_min,
        )
        self.replica.set_holds_all(True)
        self.replica.membership.set_started_with_k(replicas)

    def commit(self) -> None:
        """Store what was applied."""
        while (commit := self.replica.take_commit()) is not None:
            _now(self._storage.commit(commit))
            self.replica.committed(commit)

    def close(self) -> None:
        _now(self._storage.close())


def _now(done: Deferred[CommitResult] | Deferred[None]) -> None:
    """Raise what went wrong; on the caller's thread nothing is ever pending."""
    assert done.called
    if isinstance(done.result, Failure):
        done.result.raiseException()


@dataclass(frozen=True, slots=True, kw_only=True)
class Contents:
    """What stores are to hold."""

    keys: int
    """Those of ``load.key_name``, from 0; values have 100 bytes."""
    shared: int | None = None
    """So many of the writes, the oldest, are everywhere; None: all."""


def make_stores(
    parent: Path, nodes: Sequence[Address], contents: Contents, *, holders: int
) -> list[Path]:
    """
    Write the stores of a cluster.

    :param nodes: its replicas; the first of them makes all writes.
    :param holders: so many nodes, the first ones, have all; the others missed what is
        not shared.
    :returns: the directories, one for each of ``nodes``.
    """
    writes = contents.keys
    shared = writes if contents.shared is None else contents.shared
    rng = random.Random(writes)
    directories = [parent / str(node.port) for node in nodes]
    stores = [
        Store(directory, node.name, view=nodes, replicas=len(nodes))
        for directory, node in zip(directories, nodes, strict=True)
    ]
    for first in range(0, writes, BATCH):
        last = min(first + BATCH, writes)
        cut = max(first, min(shared, last))
        for holding, numbers in (
            (stores, range(first, cut)),
            (stores[:holders], range(cut, last)),
        ):
            if numbers:
                _write(holding, list(map(key_name, numbers)), rng)
    for store in stores:
        store.commit()
        store.close()
    return directories


def _write(stores: Sequence[Store], keys: list[str], rng: random.Random) -> None:
    origin = stores[0].replica
    base = dict(origin.applied.vv)
    versions: list[Version] = []
    for key in keys:
        value = f'"{value_text(rng, 100)}"'.encode()
        written = origin.put(key, value, Payload({}, 0), wall_us=time.time_ns() // 1000)
        versions.append(written.version)
    delta = Delta(
        base=base,
        claim=dict(origin.applied.vv),
        lamport=origin.applied.lamport,
        standing=Standing.SERVING,
        versions=versions,
    )
    for store in stores[1:]:
        applied = store.replica.apply_delta(delta)
        assert applied is not None, "deltas follow each other without a gap"
    for store in stores:
        store.commit()
