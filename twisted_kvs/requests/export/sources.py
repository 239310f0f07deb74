"""
Keeps the snapshots from which this replica reads backups, for its clients and peers.

Invariants: a snapshot is closed when its export ends, when its reader has gone, or when
the store has no room left for it.  One that makes the write-ahead log long is copied;
see ``storage/sqlite/frozen.py``.

Rule: R26, feed.
"""

from __future__ import annotations

from dataclasses import dataclass

from attrs import define
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.core.causality import VersionVector, join, leq
from twisted_kvs.core.errors import KVSError, NotServing, Overloaded, Unanswered
from twisted_kvs.core.messages.exports import (
    ExportBatch,
    ExportOpened,
    Held,
    HoldExport,
    NextBatch,
    OpenExport,
)
from twisted_kvs.core.messages.peer import NOT_SERVING, Refused
from twisted_kvs.core.payload import Checkpoint, Payload
from twisted_kvs.core.queries.feed import from_reader
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.messaging.answerers import Answerers
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.requests.feed.watching import CATCH_UP_S, Watches
from twisted_kvs.requests.freshness.causal_fetch import CausalFetch
from twisted_kvs.requests.request import SEVERAL_KEYS
from twisted_kvs.requests.store_reads.queries import LocalQueries
from twisted_kvs.requests.tokens import ClientTokens
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer
from twisted_kvs.storage.sqlite.frozen import FrozenStore
from twisted_kvs.storage.sqlite.store import SqliteStorage

from .batches import BackupBatches

EXPORTS_MAX = 32
"""How many exports a replica runs at once; each has a connection to the database."""
ABANDONED_S = 30.0
"""A snapshot is closed if its reader's node has not asked about it for this long."""
RETRY_S = 0.02
_LOST = "the node has closed the snapshot of this export, or has restarted"


@dataclass(eq=False, slots=True)
class _Source:
    store: FrozenStore
    batches: BackupBatches
    asked_at: float
    index: int = -1
    last: ExportBatch | None = None
    """The batch with that index, for a request that is repeated."""
    was_copied: bool = False
    """Whether a copy has begun; one that has failed is not tried again."""


@define(eq=False, repr=False, slots=False)
class ExportSources:
    """Opens snapshots for backups, and reads their batches."""

    _log = Logger()

    _runtime: Runtime
    _replica: Replica
    _storage: SqliteStorage
    _committer: Committer
    _standing: OwnStanding
    _causal_fetch: CausalFetch
    _tokens: ClientTokens
    _queries: LocalQueries
    _watches: Watches

    def __attrs_post_init__(self) -> None:
        self._sources: dict[int, _Source] = {}
        self._copying: Deferred[None] | None = None
        self._opened = 0

    def register(self, answerers: Answerers) -> None:
        """Answer ``OpenExport``, ``NextBatch`` and ``HoldExport``."""
        answerers.add_operation(OpenExport, lambda _, ask: self._open_for_peer(ask))
        answerers.add(NextBatch, lambda _, ask: self.next(ask))
        answerers.add(HoldExport, lambda _, ask: self.hold(ask))

    async def _open_for_peer(self, request: OpenExport) -> ExportOpened | Refused:
        try:
            return await self.open(request)
        except (NotServing, Overloaded) as error:
            return Refused(NOT_SERVING, str(error))

    async def open(self, request: OpenExport) -> ExportOpened:
        """
        Take the snapshot for a backup.

        :raises NotServing: if another replica should be asked.
        :raises Overloaded: if too many exports run.
        """
        options, tokens, replica = request.options, self._tokens, self._replica
        self._check(request)
        payload, since = tokens.decode(request.token), None
        given = options.since and tokens.read_checkpoint(
            options.since, prefix=options.prefix
        )
        if given:
            since = from_reader(given, replica.durable)
        store = await self._freeze(join(payload.vector, since.seen if since else {}))
        try:
            self._check(request)
            frontier = replica.frontier_of(store.state)
            if given:  # Some of its writes may have been given up during the wait.
                since = from_reader(given, frontier)
            batches = BackupBatches(
                store,
                frontier,
                options,
                since=since,
                queries=self._queries,
                rules=self._runtime.key_rules,
            )
        except BaseException:
            store.close()
            raise
        # Begin at a random number, so that a restart does not use a number again.
        self._opened = (self._opened or self._runtime.rng.randrange(2**48)) + 1
        self._sources[self._opened] = _Source(store, batches, self._runtime.now())
        vv, vector = frontier.vv, join(frontier.clock, payload.vector)
        end = Checkpoint(options.prefix, vv, vv)
        return ExportOpened(
            number=self._opened,
            reset=batches.is_full,
            start=tokens.checkpoint(end._replace(after="")),
            checkpoint=tokens.checkpoint(end),
            token=tokens.encode(replica.seen((), Payload(vector, payload.lamport))),
            stale=not leq(vector, vv)
            or self._committer.cannot_commit_acknowledged
            or self._standing.misses_writes,
        )

    def _check(self, request: OpenExport) -> None:
        if not self._watches.serves:
            raise NotServing("this node has not caught up")
        if self._storage.damaged and not request.insists:
            raise NotServing("this node has a damaged value")
        if len(self._sources) >= EXPORTS_MAX:
            raise Overloaded(f"{EXPORTS_MAX} exports are running; try again later")

    async def _freeze(self, wanted: VersionVector) -> FrozenStore:
        """
        Return a snapshot with the ``wanted`` writes, and with the past of each of its
        own writes.  If these do not come in time, return one without them.
        """
        replica, runtime = self._replica, self._runtime
        until = runtime.now() + CATCH_UP_S
        while True:
            store = self._storage.freeze()
            frontier = replica.frontier_of(store.state)
            needed = join(frontier.clock, replica.durable.retired.unpack(wanted))
            if leq(needed, frontier.vv) or runtime.now() >= until:
                return store
            store.close()
            await self._causal_fetch.for_read(SEVERAL_KEYS, needed, until)
            await deferLater(runtime.clock, RETRY_S)

    async def next(self, request: NextBatch) -> ExportBatch:
        """Return a batch of an export, or the error that has ended it."""
        # Share the time that the change feed gets, so that other clients do not wait.
        await self._watches.waiters.wait_to_read()
        source = self._sources.get(request.number)
        try:
            if source is None or request.index - source.index not in (0, 1):
                raise Unanswered(_LOST)
            source.asked_at = self._runtime.now()
            if source.last is None or request.index > source.index:
                source.index, source.last = request.index, source.batches.next()
        except KVSError as error:
            self._close(request.number)
            return ExportBatch([], error=(error.code, str(error)))
        except BaseException:
            # The generator has ended: another try would take that for the last batch.
            self._close(request.number)
            raise
        if source.last.is_last:
            source.store.close()
        return source.last

    def hold(self, request: HoldExport) -> Held:
        """Keep the snapshot of an export for longer, or close it."""
        if not request.is_needed:
            self._close(request.number)
        elif source := self._sources.get(request.number):
            source.asked_at = self._runtime.now()
        return Held()

    def _close(self, number: int) -> None:
        if source := self._sources.pop(number, None):
            source.store.close()

    def beat(self) -> None:
        """Close abandoned snapshots, and keep the others from filling the disk."""
        for number, source in list(self._sources.items()):
            if self._runtime.now() - source.asked_at > ABANDONED_S:
                self._close(number)
        if not self._sources:
            return
        self._storage.close_frozen_without_room()
        for source in self._sources.values():
            is_next = self._copying is None and not source.was_copied
            if is_next and self._storage.should_copy(source.store):
                source.was_copied = True
                self._copying = ensureDeferred(self._copy(source.store))
                self._copying.addBoth(self._copied)

    async def _copy(self, store: FrozenStore) -> None:
        while store.copy_slice():
            await deferLater(self._runtime.clock, 0)
            self._storage.close_frozen_without_room()

    def _copied(self, result: Failure | None) -> None:
        self._copying = None
        if result is not None and not result.check(CancelledError):
            self._log.failure("internal error", failure=result)

    def stop(self) -> None:
        if self._copying is not None:
            self._copying.cancel()
        for number in list(self._sources):
            self._close(number)
