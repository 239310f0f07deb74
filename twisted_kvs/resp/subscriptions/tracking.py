"""
Client-side caching: tells clients when keys that they have read change.

Each connection with CLIENT TRACKING has a ``Tracker``.  A key may be written at any
node, so this node learns of changes from the change feed, the stream of all changed
keys.  It reads the feed once for all trackers, and only while there are any.  As in
Redis, a key is tracked by its name, in all databases.

Invariant: if a tracked read misses a change, the feed reports that change after the
read was sent.  The report may overtake the reply, when the key is not tracked yet.  So
the node keeps the recent batches of the feed, and checks them again after the reply.

Rules: R28, lost writes; R51, client-side caching.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import islice
from typing import NamedTuple, cast

from msgspec.structs import replace

from twisted_kvs.commands.command import Trait
from twisted_kvs.commands.replies import Reply
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.commands.table import FLUSH, KEY_COMMANDS, USED
from twisted_kvs.core.causality import EMPTY, VersionVector, leq
from twisted_kvs.core.keys.databases import database_and_name
from twisted_kvs.core.messages.requests import StepKind
from twisted_kvs.core.messages.results import Watched, WriteOutcome
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.versions import etag
from twisted_kvs.node_api import NodeApi
from twisted_kvs.requests.budget import Budget
from twisted_kvs.requests.request import ClientLeft
from twisted_kvs.requests.session.parts import RedisSession
from twisted_kvs.requests.steps.sending import Routing, StepBatch
from twisted_kvs.runtime.timer import Timer

from .feed_reader import FeedReader

TRACKED_BYTES_MAX, KEY_BYTES = 64 * 2**20, 640
"""The memory limit for the tracked keys of a node, and the estimated overhead for each
key of each tracker."""
READ_MAX = 100_000
"""A command with more keys invalidates its client's whole cache.  Its keys would not
fit into the memory limit, and tracking them one by one would stall the node."""
CHECK_S = 2.0
"""
Time limit for the feed to report a write that the node has seen; after that, all cached
keys are invalidated.  The limit allows for seals (a kind of tombstone), which spread
only by gossip and may take a second.
"""
RECENT_BATCHES_MAX = 200
"""How many of the feed's non-empty batches a node keeps, to check the commands that are
still running."""
OWN_WRITES_MAX = 1000
"""How many of its last writes a tracker with NOLOOP remembers."""
_FLUSH = FLUSH.name.encode()
_OVERWRITES = {"del", "unlink"} | {
    one.name for one in KEY_COMMANDS.values() if Trait.BLIND in one.traits
}


class _Changes(NamedTuple):
    """The changes in a batch of the feed."""

    seen: VersionVector
    """The version vector of the replica that has read the batch."""
    etags: dict[bytes, str]
    """The ETag of each changed key."""
    expired: set[bytes]


@dataclass(slots=True)
class _Running:
    """The keys that a tracker's running command or pipeline has used so far."""

    since: int
    """The number of the feed's last batch before the command began."""
    read: dict[bytes, VersionVector] = field(default_factory=dict)
    """The keys to track, each with a version vector of the writes that its read saw."""
    written: dict[bytes, None] = field(default_factory=dict)
    is_fresh: bool = True
    has_flushed: bool = False


class TrackingMode(Enum):
    """Which keys a client tracks; the names are the options of CLIENT TRACKING."""

    DEFAULT = auto()
    """No option: the keys that it reads."""
    BCAST = auto()
    """All keys with its prefixes."""
    OPTIN = auto()
    """The keys that it reads just after CLIENT CACHING YES."""
    OPTOUT = auto()
    """The keys that it reads, except just after CLIENT CACHING NO."""


@dataclass(slots=True, eq=False)
class Tracker:
    """The options and keys of one connection with CLIENT TRACKING."""

    send: Callable[[list[bytes] | None], None]
    """Invalidates keys at the client; None stands for all."""
    mode: TrackingMode
    prefixes: tuple[bytes, ...] = ()
    """The prefixes of BCAST, at least one; empty in the other modes."""
    noloop: bool = False
    redirect: int | None = None
    """The ``CLIENT ID`` of REDIRECT, if that option was given."""
    is_broken: bool = False
    """Whether the connection of ``redirect`` was found closed."""
    caching: bool = False
    """Whether CLIENT CACHING has reversed the mode for the next command."""
    names: dict[bytes, None] = field(default_factory=dict)
    own_etags: OrderedDict[str, None] = field(default_factory=OrderedDict)
    """With NOLOOP, the ETags of the values that the client has written."""
    running: _Running | None = None

    def has_changed(self, name: bytes, read: VersionVector, changes: _Changes) -> bool:
        """
        Return whether a key has changed since a read that saw the vector ``read``.
        """
        if name in changes.expired:
            return True
        state = changes.etags.get(name)
        return not (state is None or state in self.own_etags or leq(changes.seen, read))


class Tracking:
    """The trackers of a node, and the keys that they have read."""

    def __init__(self, node: NodeApi, session: RedisSession) -> None:
        self._node, self._session = node, session
        self._feed = FeedReader(node, self._apply_batch, all_changes=True)
        self.trackers: dict[Tracker, None] = {}
        self._broadcast: dict[Tracker, None] = {}
        self.readers: OrderedDict[bytes, dict[Tracker, VersionVector]] = OrderedDict()
        """For each key, oldest first: its trackers, each with the version vector of its
        read."""
        self._size_bytes = 0
        self._recent_changes: deque[_Changes] = deque(maxlen=RECENT_BATCHES_MAX)
        self._batch_count = 0
        """Counts the batches with changes, and the gaps in the feed."""
        self._seen: VersionVector = EMPTY
        self._reported: VersionVector | None = None
        """What the feed has reported; None if no batch has come since the last
        check."""
        self._timer = Timer(node.runtime.clock)

    async def add(self, tracker: Tracker) -> None:
        """
        Begin to send invalidations to a tracker.

        :raises KVSError: if the feed cannot be read.
        """
        await self._feed.start()
        self.trackers[tracker] = None
        if tracker.mode is TrackingMode.BCAST:
            self._broadcast[tracker] = None
        if not self._timer.is_set:
            self._check(EMPTY)

    def remove(self, tracker: Tracker) -> None:
        """Forget a tracker and its keys; close the feed if no tracker is left."""
        for name in list(tracker.names):
            self._forget(tracker, name)
        del self.trackers[tracker]
        self._broadcast.pop(tracker, None)
        if not self.trackers and self._timer.is_set:
            self._timer.cancel()
            self._recent_changes.clear()
            self._feed.stop()

    # The commands of trackers.

    async def run(
        self,
        tracker: Tracker,
        batch: StepBatch,
        routing: Routing,
        budget: Budget,
        has_left: Callable[[], bool],
    ) -> list[Reply]:
        """
        Send a tracker's steps in a request of their own, and note the keys that they
        read and write.  Return the outcomes of the steps that have run.
        """
        running = tracker.running = tracker.running or _Running(self._batch_count)
        session, plans = self._session, batch.plans
        read, written, overwrites = _keys_of(plans)
        running.written.update(dict.fromkeys(written))
        running.has_flushed |= any(
            name == _FLUSH for one in plans for name, _, _ in one.step.commands
        )
        if is_tracked := tracker.caching == (tracker.mode is TrackingMode.OPTIN):
            # Make the read see all writes that the feed has reported.  A replica that
            # lacks one would return an old value, which nothing would invalidate.
            session.past.learn(Payload(self._seen, 0))
            plans = list(map(_with_used_keys, plans))
        past, left = (
            session.past.payload,
            None if routing.needs is StepKind.READS else has_left,
        )
        if left is not None and left():
            raise ClientLeft
        # Do not share a request with other clients: one version would then hold the
        # writes of several clients, and NOLOOP could not tell them apart.
        result = await self._node.step_requests.request(
            plans, routing, past, left, budget=budget
        )
        pending = session.steps.outcomes(result)
        outcomes = pending if isinstance(pending, list) else await pending
        if tracker.noloop and overwrites and isinstance(result, WriteOutcome):
            _record_own_writes(tracker, result)
        if is_tracked:
            for planned, outcome in zip(batch.plans, outcomes, strict=False):
                if planned.uses_others and isinstance(outcome, list):
                    read += cast("list[bytes]", outcome.pop(len(planned.step.commands)))
            running.read = dict.fromkeys(read, past.vector) | running.read
            running.is_fresh &= result.fresh
        return outcomes

    def answered(self, tracker: Tracker) -> None:
        """Track the keys of the command whose reply has just been written."""
        running, tracker.running = tracker.running, None
        if running is None:
            return
        if running.has_flushed:
            # The feed comes too late for a client that reads from its cache next.
            self._drop_all(also=tracker)
            return
        count = self._batch_count - running.since
        can_check = running.is_fresh and count <= len(self._recent_changes)
        recent = list(islice(reversed(self._recent_changes), count))
        read, prefixes = running.read, tracker.prefixes
        if tracker.noloop:
            tracked = [name for name in running.written if name in tracker.names]
            read = dict.fromkeys(running.written if prefixes else tracked, EMPTY) | read
        if len(read) > READ_MAX:
            read = {}
            tracker.send(None)
        for name, past in read.items():
            if prefixes and not name.startswith(prefixes):
                continue
            if not can_check or any(tracker.has_changed(name, past, p) for p in recent):
                self._invalidate(tracker, name)
            elif not prefixes and name not in tracker.names:
                self._track(tracker, name, past)
        # Invalidate written keys now: the feed comes too late for a client that reads
        # its own write from its cache.
        for name in running.written:
            for reader in list(self.readers.get(name, ())):
                if not (reader is tracker and tracker.noloop):
                    self._invalidate(reader, name)

    def _track(self, tracker: Tracker, name: bytes, past: VersionVector) -> None:
        self.readers.setdefault(name, {})[tracker] = past
        tracker.names[name] = None
        self._size_bytes += KEY_BYTES + len(name)
        while self._size_bytes > TRACKED_BYTES_MAX:
            oldest, readers = next(iter(self.readers.items()))
            self._invalidate(next(iter(readers)), oldest)

    def _invalidate(self, tracker: Tracker, name: bytes) -> None:
        if name in tracker.names:
            self._forget(tracker, name)
        tracker.send([name])

    def _forget(self, tracker: Tracker, name: bytes) -> None:
        del tracker.names[name], self.readers[name][tracker]
        self._size_bytes -= KEY_BYTES + len(name)
        if not self.readers[name]:
            del self.readers[name]

    # The feed.

    async def _apply_batch(self, watched: Watched) -> None:
        checkpoint = self._node.tokens.read_checkpoint(watched.checkpoint, prefix="")
        # Use the causal payload.  The checkpoint may cover a write without the writes
        # that came before it.
        self._seen, turn = watched.payload.vector, self._node.runtime.turn
        if watched.reset:
            self._drop_all()
        expired = [_name(one.key) for one in watched.events if one.name == "expired"]
        changes = _Changes(checkpoint.seen, {}, set(expired))
        for entry in watched.entries:
            name = _name(entry.key)
            # Keep no ETag for a name that has changed in two databases.
            changes.etags[name] = "" if name in changes.etags else entry.etag
        if names := list(dict.fromkeys([*changes.etags, *expired])):
            self._recent_changes.append(changes)
            self._batch_count += 1
            for name in filter(self.readers.__contains__, names):
                await turn.wait_for_time()
                for tracker, past in list(self.readers.get(name, {}).items()):
                    if _must_invalidate(tracker, name, past, changes):
                        self._invalidate(tracker, name)
            for tracker in list(self._broadcast):
                await turn.wait_for_time()
                if tracker in self._broadcast:
                    _broadcast(tracker, names, changes)
        self._reported = checkpoint.done

    def _check(self, expected: VersionVector) -> None:
        """
        Invalidate all keys if the feed is silent or lags, since clients would otherwise
        keep outdated values.  This runs every ``CHECK_S``.

        :param expected: the writes that the node had stored or shown at the last check.
        """
        session = self._session
        reported, self._reported = self._reported, None
        self._timer.start(CHECK_S, self._check, session.past.known_writes())
        # Do not expect the writes that the cluster has given up as lost: the feed never
        # reports them.
        if reported is None or not leq(session.past.without_lost(expected), reported):
            self._drop_all()

    def _drop_all(self, also: Tracker | None = None) -> None:
        self._batch_count += 1
        self._recent_changes.clear()
        self.readers.clear()
        self._size_bytes = 0
        affected = [
            one for one in self.trackers if one.names or one.prefixes or one is also
        ]
        for tracker in affected:
            tracker.names.clear()
        for tracker in affected:
            tracker.send(None)


def _name(key: str) -> bytes:
    return database_and_name(key)[1]


def _must_invalidate(
    tracker: Tracker, name: bytes, read: VersionVector, changes: _Changes
) -> bool:
    if tracker.noloop and tracker.running and name in tracker.running.written:
        return False  # Only the reply shows whether this is the client's own write.
    return tracker.has_changed(name, read, changes)


def _broadcast(tracker: Tracker, names: Iterable[bytes], changes: _Changes) -> None:
    matching = [name for name in names if name.startswith(tracker.prefixes)]
    changed = [
        name for name in matching if _must_invalidate(tracker, name, EMPTY, changes)
    ]
    for prefix in tracker.prefixes if changed else ():
        if with_prefix := [name for name in changed if name.startswith(prefix)]:
            tracker.send(with_prefix)


def _keys_of(plans: Sequence[StepPlan]) -> tuple[list[bytes], list[bytes], bool]:
    """
    Return the keys that steps name for reading, the keys that they name for writing,
    and whether all their writes replace whole values.
    """
    read: list[bytes] = []
    written: list[bytes] = []
    overwrites = True
    for planned in plans:
        for name, words, _ in planned.step.commands:
            command = KEY_COMMANDS.get(name.upper())
            if command and command.keys and name != b"watch":
                (written if command.writes else read).extend(command.keys.find(words))
                overwrites &= not command.writes or command.name in _OVERWRITES
        overwrites &= not planned.uses_others
    return read, written, overwrites


def _with_used_keys(plan: StepPlan) -> StepPlan:
    """
    Return a step that also reports which keys it has used, if it may use keys that it
    does not name, as a script does.
    """
    if not plan.uses_others:
        return plan
    commands = [*plan.step.commands, (USED.name.encode(), [], 0)]
    return replace(plan, step=replace(plan.step, commands=commands))


def _record_own_writes(tracker: Tracker, result: WriteOutcome) -> None:
    if result.executed is not None:
        (actor, first), (_, last) = result.executed.first, result.executed.last
        for counter in range(max(first, last - OWN_WRITES_MAX), last + 1):
            tracker.own_etags[etag([(actor, counter)])] = None
        while len(tracker.own_etags) > OWN_WRITES_MAX:
            tracker.own_etags.popitem(last=False)
