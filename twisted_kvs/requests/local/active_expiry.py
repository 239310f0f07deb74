"""
The primary writes a hash again when fields of it have expired (R63).

No read depends on this.  But only a write reaches the feed, and so tracking clients and
notifications.  It makes tombstones of the fields.  A second write drops these, and
frees their space, when every member has the first.

The store's index says which hashes and pages are due, so nothing is lost by a restart
or a failover.

Rules: R34, garbage collection in CRDTs; R53, majority keys; R63, TTLs of fields.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Any, TypeAlias

from attrs import define
from twisted.internet.defer import ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.commands.replies import Reply
from twisted_kvs.core.causality import covers
from twisted_kvs.core.crdt.state import DUE_BYTES, pack_due
from twisted_kvs.core.errors import KVSError, ValueDamaged
from twisted_kvs.core.keys.rows import head_of
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.metrics import Metric, counter
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.storage.api import END, START, Cursor
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.tables.due_index import UNKNOWN, DueVersion

PAUSE_FACTOR, PAUSE_MAX_S = 2, 0.2
"""After each request, the node pauses twice as long as it took, up to this limit.  So
a mass expiry leaves most of each replica's time to clients."""
CLOCK_SLACK_S = 1.0
"""The primary trusts its wall clock unless it is this far ahead of all its peers."""
_Slice: TypeAlias = list[DueVersion]


@define(eq=False, repr=False, slots=False)
class ActiveExpiry:
    """Finds the hashes and pages that are due, and has each written by a step."""

    _log = Logger()

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _replica: Replica
    _storage: SqliteStorage
    _primary_order: PrimaryOrder
    _drop: Callable[[list[list[str]]], Awaitable[list[Reply]]]
    """Runs ``KVS.DROPEXPIRED``, once for each list of arguments."""

    def __attrs_post_init__(self) -> None:
        self._is_running = self._awaits_majority = False
        self._written = 0
        self._until_us = 0
        """The fields that expire up to this time are left to ``_backlog``."""
        self._backlog: Iterator[_Slice] = iter(())
        """A pass over what was due earlier: it came late, could not be written, or has
        tombstones.  Much of that may wait for an absent member, so it must not delay
        the fields that expire now."""

    def beat(self) -> None:
        """Write what is due; call this in every round of gossip."""
        if not self._is_running and self._primary_order.is_primary:
            self._is_running = True
            self._start(self._run())

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        ensureDeferred(work).addErrback(
            lambda failure: self._log.failure("internal error in expiry", failure)
        )

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_field_expiry_writes",
            "Writes by which this node, as the primary, has dropped expired fields "
            "from hashes and their pages.",
            self._written,
        )

    async def _run(self) -> None:
        try:
            # An error leaves the rest to a later pass over the backlog.
            with suppress(KVSError):
                while self._primary_order.is_primary and await self._round():
                    pass
        finally:
            self._is_running = False

    async def _round(self) -> bool:
        """Write all that has become due, and a slice of the backlog; go on if True."""
        since_us, now_us = self._until_us, self._now_us()
        self._until_us = now_us
        for has_expired in (False, True) if 0 < since_us < now_us else ():
            after = pack_due(since_us, has_expired=has_expired), END
            for found in self._slices(after, pack_due(now_us, has_expired=has_expired)):
                await self._write(found)
        if not (found := next(self._backlog, [])):
            last = pack_due(now_us, has_expired=False)
            with_tombstones = pack_due(0, has_expired=True), START
            self._backlog = chain(
                self._slices((b"", START), last), self._slices(with_tombstones, UNKNOWN)
            )
            found = next(self._backlog, [])
        return await self._write(found)

    def _now_us(self) -> int:
        """
        Return the time by the wall clock, or by that of the peers if all are behind it.
        Otherwise one wrong clock would make all fields expire for good.
        """
        peers = self._members.alive() & self._members.peers
        if len(peers) < 2:
            return self._runtime.wall_us()
        # Not ``clock_ahead_s``: it misses a jump of this clock until the next message.
        reported_us = max([self._replica_set.of(name).wall_us for name in peers])
        return min(self._runtime.wall_us(), reported_us + int(CLOCK_SLACK_S * 1e6))

    def _slices(self, after: tuple[bytes, Cursor], last: bytes) -> Iterator[_Slice]:
        while found := self._storage.by_due(after, last):
            after = found[-1].due, found[-1].cursor
            yield found

    async def _write(self, found: _Slice) -> bool:
        """Write the hashes and pages of a slice; return whether any has changed."""
        keys = {version.key: None for version in found if self._can_drop(version)}
        majority, before = self._replica.majority_writes, self._written
        voted = {k: None for k in keys if majority and head_of(k) in majority.keys}
        if voted and not self._awaits_majority:
            self._start(self._write_voted(voted))
        await self._write_keys(key for key in keys if key not in voted)
        await self._runtime.turn.wait_for_time()
        return self._written > before

    async def _write_voted(self, keys: Iterable[str]) -> None:
        """Write majority keys apart: they may wait until a partition ends (R53)."""
        self._awaits_majority = True
        try:
            with suppress(KVSError):
                await self._write_keys(keys)
        finally:
            self._awaits_majority = False

    async def _write_keys(self, keys: Iterable[str]) -> None:
        calls = [[key, str(self._until_us)] for key in keys]
        while calls:
            began = self._runtime.now()
            try:
                outcomes = await self._drop(calls)
            except ValueDamaged:
                outcomes = [None]  # Only the first call fails so; go on with the next.
            self._written += outcomes.count([1])
            del calls[: len(outcomes)]
            pause_s = min(PAUSE_FACTOR * (self._runtime.now() - began), PAUSE_MAX_S)
            await deferLater(self._runtime.clock, pause_s)

    def _can_drop(self, version: DueVersion) -> bool:
        """Return whether a write can drop something from a version now."""
        due, dot, editor = version.due, version.dot, self._replica.editor
        if due == UNKNOWN:
            siblings = self._replica.antichains.durable(version.key)
            value = next((one.value for one in siblings if one.dot == dot), None)
            if not value:
                return False
            due = value[-DUE_BYTES:]
        may_sweep = covers(editor.stable, dot) and version.ts < editor.kept_from_us
        return int.from_bytes(due[1:]) <= self._until_us or (due[0] > 0 and may_sweep)
