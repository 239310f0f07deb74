"""
Tells clients of expired hash fields, and frees the space of these fields.

Reads hide an expired field by the clock, so they need no write.  But only a write
reaches the change feed, and with it keyspace notifications and client-side caches::

    HEXPIRE h 3 FIELDS 1 f0
    CLIENT TRACKING ON
    HGET h f0        the client caches the value
    3 s later        no write, so no invalidation: the client uses the value for ever

The field would also stay on the disk until a client wrote the hash again.

An ``HDEL`` at the time of expiry would do too much.  A client on the other side of a
partition may have prolonged the field's TTL, and the delete would win against that.  So
the primary runs ``KVS.DROPEXPIRED``, which moves the expired fields, intact, among the
tombstones of the hash.  That write invalidates ``h``, and a concurrent ``HEXPIRE`` can
still bring the field back.  A second write drops the tombstones, and frees their space,
when every member has the first.

``Node`` calls ``beat`` in each round of gossip; only the primary acts on it.  An index
in the store says which hashes, and which pages of large hashes, are due.  So nothing is
lost by a restart or a failover.

The tests are ``test_tracking`` in ``resp/test_field_ttls.py``, and
``test_expiry_is_no_removal`` in ``protocol/test_field_ttls.py``.  All cases:
``docs/internals/protocol/redis-commands.md``.

Rules: R34, garbage collection in CRDTs; R53, majority keys; R63, TTLs of fields.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from itertools import chain
from typing import TypeAlias

from attrs import Factory, define
from twisted.internet.defer import ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_kvs.commands.replies import Reply
from twisted_kvs.core.causality import Dot, covers
from twisted_kvs.core.crdt.state import DUE_BYTES, pack_due
from twisted_kvs.core.errors import KVSError, ValueDamaged
from twisted_kvs.core.keys.rows import head_of
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.metrics import Metric, counter
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.api import END, START, Cursor
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.tables.due_index import UNKNOWN, DueVersion

PAUSE_FACTOR, PAUSE_MAX_S = 2, 0.2
"""After each request, the node pauses twice as long as it took, up to this limit.  So
a mass expiry leaves most of each replica's time to clients."""
_Slice: TypeAlias = list[DueVersion]


@define
class _Scan:
    """The progress through the index, for the majority keys or for all others."""

    is_voted: bool
    """
    Whether this is the scan for majority keys.  They have their own, because their
    writes may wait until a partition ends.
    """
    is_running: bool = False
    until_us: int = 0
    """
    The scan has passed the fields that expire up to this time.  Those that remain are
    left to ``backlog``.
    """
    backlog: Iterator[_Slice] = Factory(lambda: iter(()))
    """
    A pass over the entries that were due earlier: they arrived late, could not be
    written, or have tombstones.  Many of them may wait for an absent member, so they
    must not delay the fields that expire now.
    """
    large: dict[Dot, bytes] = Factory(dict)
    """
    The ``History.due`` of each value that is so large that it is stored in pieces.  The
    index does not know when such a value is due.
    """
    large_until_us: int = 0
    """The values in pieces that were due up to this time are written, or queued."""
    large_queue: dict[Dot, DueVersion] = Factory(dict)


@define(eq=False, repr=False, slots=False)
class ActiveExpiry:
    """Finds the hashes and pages that are due, and has each written by a step."""

    _log = Logger()

    _runtime: Runtime
    _replica: Replica
    _storage: SqliteStorage
    _primary_order: PrimaryOrder
    _drop: Callable[[list[list[str]]], Awaitable[list[Reply]]]
    """Runs ``KVS.DROPEXPIRED``, once for each list of arguments."""

    def __attrs_post_init__(self) -> None:
        self._ordinary, self._voted = _Scan(is_voted=False), _Scan(is_voted=True)
        self._written = 0

    def beat(self) -> None:
        """
        At the primary, write the hashes that are due; call this in every gossip round.
        """
        self._start(self._ordinary)
        if self._runtime.key_rules.has_majority_keys:
            self._start(self._voted)

    def _start(self, scan: _Scan) -> None:
        if not scan.is_running and self._primary_order.is_primary:
            scan.is_running = True
            ensureDeferred(self._run(scan)).addErrback(
                lambda failure: self._log.failure("internal error in expiry", failure)
            )

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_field_expiry_writes",
            "Writes by which this node, as the primary, has dropped expired fields "
            "from hashes and their pages.",
            self._written,
        )

    async def _run(self, scan: _Scan) -> None:
        try:
            # An error leaves the rest to a later pass over the backlog.
            with suppress(KVSError):
                while self._primary_order.is_primary and await self._round(scan):
                    pass
        finally:
            scan.is_running = False

    async def _round(self, scan: _Scan) -> bool:
        """
        Write the hashes that have become due, and a slice of the backlog.  Return
        whether that slice has changed anything, so that another round is worthwhile.
        """
        since_us, now_us = scan.until_us, self._runtime.wall_us()
        scan.until_us = now_us
        for has_expired in (False, True) if 0 < since_us < now_us else ():
            after = pack_due(since_us, has_expired=has_expired), END
            for found in self._slices(after, pack_due(now_us, has_expired=has_expired)):
                await self._write(scan, found)
        if not (found := next(scan.backlog, [])):
            last = pack_due(now_us, has_expired=False)
            with_tombstones = pack_due(0, has_expired=True), START
            scan.backlog = chain(
                self._slices((b"", START), last), self._slices(with_tombstones, UNKNOWN)
            )
            found = next(scan.backlog, [])
        has_written = await self._write(scan, found)
        with suppress(KVSError):  # The value stays queued; the backlog goes on.
            await self._write_large(scan)
        return has_written

    def _slices(self, after: tuple[bytes, Cursor], last: bytes) -> Iterator[_Slice]:
        """Return index entries in slices; a value in pieces is a slice of its own."""
        while found := self._storage.by_due(after, last):
            after = found[-1].due, found[-1].cursor
            if small := [one for one in found if one.due != UNKNOWN]:
                yield small
            yield from ([one] for one in found if one.due == UNKNOWN)

    async def _write_large(self, scan: _Scan) -> None:
        """Write the values in pieces that have become due; read each only once."""
        gone = set(scan.large)
        for [version] in self._slices((UNKNOWN, START), UNKNOWN):
            gone.discard(version.dot)
            if is_new := version.dot not in scan.large:
                self._read_due(scan, version)
                await self._runtime.turn.wait_for_time()
            due = scan.large.get(version.dot, b"")
            if is_new or scan.large_until_us < _first_expiry(due) <= scan.until_us:
                scan.large_queue[version.dot] = version
        for dot in gone:
            del scan.large[dot]
        scan.large_until_us = scan.until_us
        for dot in list(scan.large_queue):
            # Move it to the end: a value that keeps failing must not block the others.
            scan.large_queue[dot] = scan.large_queue.pop(dot)
            await self._write(scan, [scan.large_queue[dot]])
            del scan.large_queue[dot]

    def _read_due(self, scan: _Scan, version: DueVersion) -> None:
        if self._is_voted(version.key) == scan.is_voted:
            values = self._replica.antichains.values
            for one in self._replica.antichains.durable(version.key):
                if one.dot == version.dot and (value := values.load(one).value):
                    scan.large[one.dot] = value[-DUE_BYTES:]

    def _is_voted(self, row: str) -> bool:
        rules = self._runtime.key_rules
        return rules.has_majority_keys and rules.of(head_of(row)).needs_majority

    async def _write(self, scan: _Scan, found: _Slice) -> bool:
        """Write the hashes and pages of a slice; return whether any has changed."""
        keys = {one.key: None for one in found if self._can_drop(scan, one)}
        calls, has_written = [[key, str(scan.until_us)] for key in keys], False
        while calls:
            began = self._runtime.now()
            try:
                outcomes = await self._drop(calls)
            except ValueDamaged:
                outcomes = [None]  # Only the first call fails so; go on with the next.
            self._written += outcomes.count([1])
            has_written |= [1] in outcomes
            del calls[: len(outcomes)]
            pause_s = min(PAUSE_FACTOR * (self._runtime.now() - began), PAUSE_MAX_S)
            await deferLater(self._runtime.clock, pause_s)
        await self._runtime.turn.wait_for_time()
        return has_written

    def _can_drop(self, scan: _Scan, version: DueVersion) -> bool:
        """Return whether a write of this scan can drop something from a version now."""
        dot, editor = version.dot, self._replica.editor
        due = scan.large.get(dot) if version.due == UNKNOWN else version.due
        if not due or self._is_voted(version.key) != scan.is_voted:
            return False
        may_sweep = covers(editor.stable, dot) and version.ts < editor.kept_from_us
        now_us = min(scan.until_us, self._runtime.wall_us())  # A clock may jump back.
        return _first_expiry(due) <= now_us or (due[0] > 0 and may_sweep)


def _first_expiry(due: bytes) -> int:
    return int.from_bytes(due[1:])
