"""
Keeps a node's list of conflicts in memory: writes that a concurrent write has won
against.

A key may have a conflict if it gets a version from a peer and then has several
siblings.  Such keys are examined in the background, in slices.  For the cluster's list,
a node merges the lists of all members, so every node shows the same list.

Rules: R5, winner; R7, a pull is one atomic delta; R35, databases and other keys;
R47, pages.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import groupby

from attrs import define
from twisted.internet.defer import DeferredList
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.sites import ANSWER_TRIPS
from twisted_kvs.core import unread
from twisted_kvs.core.causality import Name, VersionVector, actor_name
from twisted_kvs.core.crdt.cells import STAMP_BYTES, TAG_BYTES
from twisted_kvs.core.crdt.contents import content_of, is_paged, kind_of
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.keys.databases import database_and_name, is_encoded, ranges_of
from twisted_kvs.core.keys.rows import head_of, is_internal
from twisted_kvs.core.messages.losses import BYTES_MAX, AskLosses, Loss, Losses, newest
from twisted_kvs.core.pages.paths import following, pages_of
from twisted_kvs.core.pages.tree import PageTree
from twisted_kvs.core.queries.losers import ITEMS, lost_items, lost_versions, may_load
from twisted_kvs.core.replica.crdt_editor import process_of, writer_of
from twisted_kvs.core.replica.long_values import without_long_values
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.values import DAMAGED, merges
from twisted_kvs.core.versions import Outlines, Version, unread_bytes, winner
from twisted_kvs.replication.messaging.answerers import Answerers
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.slices import SLICE_S, WAIT_S
from twisted_kvs.storage.api import START, Cursor
from twisted_kvs.storage.sqlite.store import SqliteStorage

UNITS_MAX, SCANNED_MAX = 100, 200
"""Limits for the units of work in a slice, and for the versions that one unit of a scan
reads.  Any other unit examines one key or page."""
QUEUED_MAX = 2000
"""Limit for the queued keys, whose short values stay in memory.  A commit examines any
excess at once, with three units of work for each key."""
ASK_S = 0.6
"""How long a member may take to answer; clients give up on a node after a second."""
LOG_AFTER_S, LOG_EVERY_S = 5.0, 60.0
"""How long conflicts are collected for a log line, and the least time between lines."""

_Work = Iterator[Iterable[Loss]]


@define(eq=False, repr=False, slots=False)
class Conflicts:
    """Finds, lists and logs the conflicts at this node, and asks peers for theirs."""

    _log = Logger()

    _runtime: Runtime
    _members: Members
    _replica: Replica
    _storage: SqliteStorage
    _messenger: Messenger

    def __attrs_post_init__(self) -> None:
        self._queue = deque[_Work]()
        """The pending work.  The last entry runs first, so that no values wait in
        memory for a long scan."""
        self._slices, self._is_stopped = LoopingCall(self._work), False
        self._slices.clock = self._runtime.clock
        self._conflicts, self._added, self._added_bytes = Losses([]), list[Loss](), 0
        self._logged, self._logged_at, self._log_at = set[Loss](), -math.inf, math.inf
        self._queued_bytes = 0
        """The long values that were queued since the queue was last empty."""
        self._origins: dict[bytes, str] = {}

    def committed(self, commit: Commit) -> None:
        """Queue the keys that a durable commit has left with several siblings."""
        queue = self._queue
        if not queue:
            self._queued_bytes = 0
        elif not commit.lone:
            # Queue the removed siblings: they are gone before a scan reaches them.
            for key, removed in groupby(commit.removed, lambda one: one.key):
                self._enqueue(key, tuple(removed))
        if covered := commit.validate and commit.validate.covered:
            queue.appendleft(self._scan(covered, self._replica.durable.vv))
        for key, siblings in commit.contested.items():
            self._enqueue(key, siblings)
        for _ in range(3 * (len(queue) - QUEUED_MAX)):
            self._work_once()
        if queue and not (self._slices.running or self._is_stopped):
            self._slices.start(WAIT_S, now=False)

    def _enqueue(self, key: str, siblings: Outlines) -> None:
        """
        Queue siblings.  Keep some long values, in case the next write replaces them
        before they are examined.
        """
        if len(siblings) < 2:
            return
        if may_load(siblings) and self._queued_bytes <= unread.LOADED_BYTES_MAX:
            self._queued_bytes += unread_bytes(without_long_values(siblings))
            siblings = self._replica.antichains.values.whole(siblings)
        else:
            siblings = without_long_values(siblings)
        self._queue.append(self._examine(key, siblings))

    def beat(self) -> None:
        """Log the new conflicts if it is time."""
        if self._runtime.now() < self._log_at or self._queue:
            return
        conflicts, self._log_at = self._merge_added(), math.inf
        if new := set(conflicts.losses) - self._logged:
            self._logged, self._logged_at = set(conflicts.losses), self._runtime.now()
            origins = {self._members.sites.of(Name(v.node)) or v.node for v in new}
            self._log.warn(
                "writes made at {places} have lost to concurrent ones (keys: {keys}"
                "{more}, databases: {databases}); see kvs ls --conflicts --db N",
                places=", ".join(sorted(origins - {""})) or "unknown nodes",
                keys=len({one.key for one in new}),
                more=" or more" if conflicts.dropped_ts else "",
                databases=sorted({database_and_name(one.key)[0] for one in new}),
            )

    def stop(self) -> None:
        self._is_stopped = True
        if self._slices.running:
            self._slices.stop()

    def register(self, answerers: Answerers) -> None:
        """Answer ``AskLosses``."""
        answerers.add(AskLosses, lambda _, asked: self.answer(asked))

    def answer(self, asked: AskLosses) -> Losses:
        """Return the conflicts that this node has found."""
        known, prefixes = self._merge_added(), ranges_of(asked.prefix)
        found = [one for one in known.losses if one.key.startswith(prefixes)]
        if asked.keys:
            found = [one for one in found if one.key in asked.keys]
        elif "" in prefixes:
            # The empty prefix stands only for the keys of database 0.
            found = [v for v in found if v.key[0] in prefixes or not is_encoded(v.key)]
        return newest([Losses(found[: asked.limit + 1], known.dropped_ts)], asked.limit)

    async def gather(self, request: AskLosses) -> tuple[Losses, list[Name]]:
        """Return the conflicts of all members, and the members that did not answer."""
        members, answers = self._members, {self._members.me: self.answer(request)}
        peers = sorted(members.peers & members.alive())
        limit_s = ASK_S + ANSWER_TRIPS * members.sites.longest_delay_s(peers)
        requests = [self._messenger.try_once(peer, request, limit_s) for peer in peers]
        replies = await DeferredList(requests, consumeErrors=True)
        for peer, (succeeded, reply) in zip(peers, replies, strict=True):
            if succeeded and isinstance(reply.answer, Losses):
                answers[peer] = reply.answer
        silent = sorted(members.peers - answers.keys())
        return newest([*answers.values()], request.limit), silent

    def _merge_added(self) -> Losses:
        if self._added:
            self._conflicts = newest([self._conflicts, Losses(self._added)])
            self._added, self._added_bytes = [], 0
        return self._conflicts

    def _work(self) -> None:
        until = self._runtime.now() + SLICE_S
        for _ in range(UNITS_MAX):
            self._work_once()
            if not self._queue or self._runtime.now() >= until:
                break
        if not self._queue:
            self._slices.stop()

    def _work_once(self) -> None:
        if not self._queue:
            return
        try:
            if (found := next(self._queue[-1], None)) is None:
                self._queue.pop()
            for conflict in found or ():
                self._added.append(conflict)
                self._added_bytes += conflict.size
        except ValueDamaged:
            return  # Reads report the damage, and other replicas have the value.
        except Exception:
            # Only log the error, and let the commit succeed: every replica would fail
            # on the same value.
            self._log.failure("internal error while listing conflicts")
        if self._added and self._log_at == math.inf:
            soonest = self._logged_at + LOG_EVERY_S
            self._log_at = max(self._runtime.now() + LOG_AFTER_S, soonest)
        if self._added_bytes > BYTES_MAX:
            self._merge_added()

    def _scan(self, done: VersionVector, upto: VersionVector) -> _Work:
        """
        Examine the keys of a large delta.  It was stored in parts, so its commit does
        not name them.
        """
        antichains, storage = self._replica.antichains, self._storage
        at: Cursor | None = START
        while at is not None:
            keys, at = storage.contested(done, upto, at, examined_max=SCANNED_MAX)
            antichains.prepare(keys)
            contested = [key for key in keys if len(antichains.durable(key)) > 1]
            yield ()
            for key in contested:
                yield from self._examine(key, antichains.durable(key))

    def _examine(self, key: str, siblings: Outlines) -> _Work:
        if len(siblings) < 2 or any(one.value == DAMAGED for one in siblings):
            return
        if key.startswith(pages := pages_of(head_of(key), b"")):
            yield from self._walk(head_of(key), key[len(pages) + 2 * TAG_BYTES :])
        if is_internal(key):
            return
        antichains = self._replica.antichains
        load = antichains.values.load
        if may_load(siblings):
            stored = {one.dot for one in antichains.durable(key)}
            if not all(isinstance(v, Version) or v.dot in stored for v in siblings):
                return
            siblings = antichains.values.whole(siblings)
        values = [one.value for one in siblings if isinstance(one, Version)]
        if DAMAGED in values or not (shown := winner(siblings, load)):
            return
        yield lost_versions(siblings, shown, load)
        if not merges(shown.value):
            return
        won = load(shown)
        kind = kind_of(won.value or b"")
        if not (kind.is_string or kind in ITEMS):
            return
        if not is_paged(won.value):
            yield lost_items(key, State.of(won.value), partial(self._origin, siblings))
        elif len({frozenset(content_of(one).items) for one in values if one}) > 1:
            # The sides have different trees, so no page has several siblings.
            yield from self._walk(key, "")

    def _walk(self, key: str, under: str) -> _Work:
        """
        Examine the leaf pages of a large collection below a path in its tree.  One side
        of the conflict may have split the page at that path.
        """
        antichains, path = self._replica.antichains, under
        durable = antichains.values.reading(antichains.durable)
        while (shown := winner(durable(key))) and is_paged(shown.value):
            if (head := State.of(shown.value)).kind not in ITEMS:
                return
            tree = PageTree(key, head, durable, antichains.durable_rows)
            path, page = next(tree.leaves(path, under))
            yield lost_items(key, page, partial(self._origin, ()))
            if not ((path := following(path)) and path.startswith(under)):
                return

    def _origin(self, siblings: Outlines, entry: bytes) -> str:
        """
        Return the node that wrote an item of a CRDT, by its entry; empty if unknown.
        """
        if (process := process_of(entry[STAMP_BYTES:])) not in self._origins:
            for actor in self._replica.applied_vv:
                self._origins[process_of(writer_of(actor))] = actor_name(actor)
        # A plain value has no writer in its tag.
        ts = int.from_bytes(entry[:STAMP_BYTES])
        plain = [v.origin for v in siblings if v.ts == ts]
        return self._origins.setdefault(process, "") or min(plain, default="")
