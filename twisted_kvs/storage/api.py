"""
The interface of a node's local store, which ``sqlite/store.py`` implements.

A store holds versions and one state record with the replica's version vectors.  A large
delta arrives in parts.  They are collected in a *stage*, which is invisible until one
commit makes it *valid* (R7).  Then the store *folds* the stage in slices: it removes
dominated versions and turns the rest into ordinary ones.

In a full join, a delta that also lists all live versions of its sender, the stage has
that list as its *fence*.  The fence *dooms* the local versions that the sender has seen
and no longer has, so the store removes them (R10).

Invariants:

* A commit is atomic, and commits become durable in the order in which they were given.
* ``versions``, ``staged`` and ``snapshot`` show committed state only, never anything
  that a crash could roll back.
* A snapshot shows one instant: versions and state record belong to the same commit.
* The versions of a stage are visible to ``staged`` only, until the Deferred of the
  commit that makes the stage valid fires.
* From that moment the versions that a stage's fence dooms are invisible, even if they
  are not removed yet.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import NamedTuple, NewType, Protocol

from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_kvs.core.causality import DOT_COUNTER_MAX, EMPTY, Actor, VersionVector
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.gc.fence import LiveDots
from twisted_kvs.core.gc.key_counts import KeyCounts
from twisted_kvs.core.gc.usage import Usage
from twisted_kvs.core.replica.reader import VersionReader
from twisted_kvs.core.replica.state import Commit, CommitResult, Pasts, ReplicaState
from twisted_kvs.core.values import EMPTIED
from twisted_kvs.core.versions import Version

from .journal import Journal

Cursor = NewType("Cursor", int)
"""An opaque position in a scan of stored versions, after which the next part starts."""
START, END = Cursor(-1), Cursor(2**63 - 1)


class Expiry(NamedTuple):
    """A position in the TTL index: a version's expiry time, then its dot."""

    expires: int
    dot: Cursor


class LiveTotals(NamedTuple):
    """What clients can read, without the versions of a stage until they are folded."""

    size: int = 0
    """The bytes of the keys and values, which the cap limits."""
    until: Expiry = Expiry(EMPTIED, END)
    """The values that have expired by this position do not count; see
    ``Commit.wall_us``."""
    keys: KeyCounts = {}  # never modified


STORE_FORMAT = 9
"""Version of the store's on-disk format; incremented when older releases could not read
it.  A store gets a newer format than that of the last release only once the cluster
uses this program's protocol version (R29)."""

_PAST_ENTRY_BYTES = 8

STORED_COUNTER_MAX = 2**43 - 1
"""The greatest counter that a store can hold in a dot."""
assert STORED_COUNTER_MAX > DOT_COUNTER_MAX, "the test for free space uses one more"


EXAMINED_PER_LISTED = 10
"""Bounds the work for one part of a snapshot scan: a store examines at most this many
versions per version that fits into the part."""


def part_bytes(version: Version) -> int:
    """
    Return the bytes that a version counts for against the size limit of a delta's part.

    An entry of its past counts as 8 bytes, its size on disk.  In a message it takes
    about 40, so a part of 256 KiB becomes a message of 1.3 MiB at worst.
    """
    values = len(version.key.encode()) + len(version.value or b"")
    return values + _PAST_ENTRY_BYTES * len(version.past)


class VersionSummary(Struct, frozen=True, order=True, gc=False):
    """A stored version without its value and past; eviction chooses among these."""

    key: str
    length: int
    """The bytes of the value; 0 for a tombstone."""
    ts: int
    expires: int
    cursor: Cursor

    @property
    def counter(self) -> int:
        """The counter of the version's dot."""
        return self.cursor & STORED_COUNTER_MAX


OUTLINES_MAX, OUTLINED_BYTES_MAX = 128, 4 * 2**20
"""Limits for one query that lists versions without their values, for eviction: the
number of versions, and the bytes of their values.  The bytes matter because SQLite must
pass over a value to reach the rest of its row."""


def first_outlines(outlines: Iterable[VersionSummary]) -> list[VersionSummary]:
    """Return as many outlines as the limits for one query allow."""
    found, room = [], OUTLINED_BYTES_MAX
    for one in islice(outlines, OUTLINES_MAX):
        found.append(one)
        if (room := room - one.length) <= 0:
            break
    return found


def is_full(found: list[VersionSummary]) -> bool:
    """Return whether outlines have reached a limit for one query."""
    lengths = [one.length for one in found]
    return len(lengths) >= OUTLINES_MAX or sum(lengths) >= OUTLINED_BYTES_MAX


class SnapshotLost(KVSError):
    """
    The store closed a snapshot because its write-ahead log grew too long.

    The peer that was reading from the snapshot must pull again.
    """

    code = "snapshot_lost"
    status = 503


class Snapshot(Protocol):
    """A read-only view of the store at one commit; later commits do not change it."""

    @property
    def state(self) -> ReplicaState:
        """
        The replica's state record at the snapshot's commit.

        Its fields ``retired`` and ``membership`` may be missing.
        """

    @property
    def result(self) -> CommitResult:
        """The store's checksum, and how many staged versions are still to be folded."""

    def missing(
        self,
        base: VersionVector,
        after: Cursor,
        *,
        versions_max: int,
        bytes_max: int,
    ) -> tuple[list[Version], Cursor | None]:
        """
        Return one part of the versions that a peer with version vector ``base`` lacks.

        They are ordered by actor, then by counter.  The snapshot's version vector
        covers all of them.  Some may be dominated, if a stage is not folded yet.

        :param after: ``START``, or the cursor that the last call returned.
        :param versions_max: the most versions in the part, > 0.
        :param bytes_max: the most bytes in the part, counted by ``part_bytes``; a
            larger version gets a part of its own.
        :returns: the versions, and the cursor for the next part, which is None after
            the last part.  A part may be empty, if a fence dooms many versions.
        :raises SnapshotLost: if the store closed the snapshot to shrink its log.
        :raises ValueDamaged: if a value does not match its hash.
        """

    def live(
        self, after: Cursor, *, dots_max: int, listed: VersionVector = EMPTY
    ) -> tuple[LiveDots, Cursor | None]:
        """
        Return one part of the dots of all visible versions, for a full join (R10).

        As in ``missing``, some versions may be dominated.

        :param after: ``START``, or the cursor that the last call returned.
        :param dots_max: the most dots in the part, > 0.
        :param listed: leave out the dots that this vector covers.
        :returns: ascending counters by actor, and the cursor for the next part, which
            is None after the last part.
        :raises SnapshotLost: if the store closed the snapshot to shrink its log.
        """

    def close(self) -> None:
        """Release the snapshot; safe to call twice."""


class Storage(VersionReader, Protocol):
    """A node's local store of versions; use it only on the reactor's thread."""

    def open(self) -> ReplicaState | None:
        """
        Open the store, and discard deltas that were only partly received.

        :returns: the state record of the last commit; None for a new store.
        :raises StoreRefused: if it is in use or damaged, has a newer format, or belongs
            to another node or cluster.  The message names the file.
        :raises DiskFull: if it is new or must be upgraded, and there is no space, or if
            another program has locked it for a minute.
        """

    @property
    def result(self) -> CommitResult:
        """
        The store's checksum, and how many staged versions are still to be folded.

        Both belong to the last commit whose Deferred has fired.
        """

    @property
    def size_bytes(self) -> int:
        """Size of the files on disk, or of keys and values in memory."""

    @property
    def usage(self) -> Usage:
        """The size of the visible versions, as of the same commit as ``result``."""

    @property
    def readable(self) -> LiveTotals:
        """The size and number of the keys, as of the same commit as ``result``."""

    @property
    def count_fault(self) -> str:
        """The bug that makes ``readable`` invalid until the next start; or empty."""

    @property
    def journal(self) -> Journal | None:
        """Takes the writes that are answered early; None if there is no disk (R55)."""

    def disk_space(self) -> tuple[int, int] | None:
        """Return the free and the total bytes of the disk; None if there is none."""

    @property
    def missing_bytes(self) -> int:
        """How much must be freed on a disk that has room for deletes only; else 0."""

    def check_room(self) -> None:
        """Update ``missing_bytes`` and the reserve; call it in each gossip round."""

    def by_counter(self, actor: Actor, above: int, upto: int) -> list[VersionSummary]:
        """
        Return an actor's first versions with ``above < counter <= upto``, ascending.

        Invisible versions are included; ``first_outlines`` limits the list.
        """

    def by_key(self, first: str) -> Iterator[VersionSummary]:
        """
        Iterate over the values from the key ``first`` on; use it as ``listed``.

        Tombstones, emptied CRDTs, hidden values and staged versions are left out, and
        take no time.
        """

    def by_expiry(self, after: Expiry) -> list[VersionSummary]:
        """
        Return the first versions that expire after ``after``, in that order.

        Invisible versions are included; ``first_outlines`` limits the list.
        """

    @property
    def damaged(self) -> int:
        """
        How many stored versions have failed their checksum since the process started.

        Their value reads as ``DAMAGED``.
        """

    def uncompacted(
        self,
        upto: VersionVector,
        after: Cursor,
        *,
        versions_max: int,
        bytes_max: int,
    ) -> tuple[list[str], Cursor | None]:
        """
        Return one part of the keys that compaction still has to clean up.

        These are the keys of visible versions that still have a past or are tombstones,
        as of the last commit whose Deferred has fired.  The cost depends on the number
        of such versions, not on the size of the store.

        :param upto: only versions that this vector covers are examined.
        :param after: ``START``, or the cursor that the last call returned; it stays
            valid if there are commits between the calls.
        :param versions_max: the most versions to examine, > 0.
        :param bytes_max: the most bytes of keys and values to examine; at least one
            version is examined.
        :returns: the keys, each once, in the order of their versions' dots, and the
            cursor for the next part, which is None after the last part.
        """

    def pasts(
        self, upto: VersionVector, after: Cursor, *, versions_max: int
    ) -> tuple[Pasts | None, Cursor] | None:
        """
        Return the next range of one actor's versions whose pasts or seals can go.

        Compaction drops them by range, without loading the versions.  The scan examines
        the versions that ``uncompacted`` would, but those of one actor only.  Call it
        only while no valid stage is left to fold.

        :returns: the range, or None if no examined version qualifies, and the next
            cursor; None if there is nothing more to examine.
        """

    def expiring(
        self, before: Expiry, *, versions_max: int, bytes_max: int = 0
    ) -> list[tuple[Expiry, str]]:
        """
        Return the versions whose TTL ends before ``before``, the latest first.

        :param versions_max: the most versions to return, > 0.
        :param bytes_max: the store stops once the values have this many bytes,
            which the caller would have to read; 0: no limit.
        :returns: positions and keys; also of versions that are not visible.
        """

    def when_broken(self, told: Callable[[Failure], None]) -> None:
        """
        Call ``told`` once if the store becomes unusable outside a commit.

        The node must stop then.
        """

    def commit(self, commit: Commit) -> Deferred[CommitResult]:
        """
        Write one commit atomically and durably.

        Wait for its Deferred before the next commit.  Until it fires, the keys that the
        commit changes may read as before or after it; all other keys read the same.
        With ``Commit.forget_all``, all keys read as before.

        Several stages may be filled at the same time, but each version is stored only
        once.  If a part of a stage brings a version that is visible already, the store
        skips it.  If the version is in another stage that is being filled, the store
        moves it; that other stage can then only be dropped.

        :returns: fires on the reactor's thread when the commit is durable and visible.
            Fails with ``DiskFull`` if nothing was stored; the store remains usable.
            After any other failure the node must stop.
        """

    def hide_expired(self, wall_us: int, *, age_us: int) -> None:
        """
        Begin to hide the values that expired at least ``age_us`` ago from lists of
        keys, in slices between commits.  If the clock was set back, show values again.
        """

    async def prefetch(self, key: str) -> None:
        """Load the large values of a key on another thread, for a read that follows."""

    async def preload(self, value: bytes) -> None:
        """
        Write a large value in slices between commits, so that the commit of a version
        with this very object is short.  If that fails, the commit writes the value.
        """

    def end_preload(self, value: bytes) -> None:
        """End ``preload``: free the value's space, unless a commit has used it."""

    def snapshot(self) -> Snapshot:
        """
        Return a snapshot of the last durable commit; close it after use.

        The Deferred of that commit may not have fired yet.  A new store has no state
        record, so call this only after the first commit.
        """

    def close(self) -> Deferred[None]:
        """
        Finish the commit in progress and close the store.

        :returns: fires when another process can use the directory.
        """


def outlines_between(
    storage: Storage, done: VersionVector, upto: VersionVector
) -> Iterator[tuple[VersionVector, list[VersionSummary]]]:
    """
    Yield the versions that ``upto`` covers and ``done`` does not, a query at a time;
    each time with the last dot, as a vector.
    """
    for actor, last in sorted(upto.items()):
        above = done.get(actor, 0)
        while above < last:
            found = storage.by_counter(actor, above, last)
            above = found[-1].counter if found else last
            yield {actor: above}, found
