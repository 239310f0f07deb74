"""
The interface of a store, which the durable and the in-memory store both implement.

A store holds versions and one state record.  A large delta arrives in parts: they are
collected in a *stage*, which is invisible until one commit makes it *valid* (R7).  Then
the store *folds* the stage in slices: it removes versions that are dominated and turns
the rest into ordinary ones.  For a full join (R10) the stage also has a *fence*, which
names all that the sender has; it *dooms* local versions that the sender no longer has.

Invariants, checked by one test suite for both implementations:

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

from collections.abc import Callable
from typing import NamedTuple, NewType, Protocol

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_kvs.core.causality import DOT_COUNTER_MAX, VersionVector
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.gc.fence import LiveDots
from twisted_kvs.core.replica.reader import VersionReader
from twisted_kvs.core.replica.state import Commit, CommitResult, Pasts, ReplicaState
from twisted_kvs.core.versions import Version

Cursor = NewType("Cursor", int)
"""A position in a listing; opaque."""
START = Cursor(-1)


class Expiry(NamedTuple):
    """A position in the order in which values expire."""

    expires: int
    dot: Cursor


STORE_FORMAT = 6
"""Version of the format on disk; incremented when older programs could not read it.  A
store has it once the cluster uses the protocol version of the same release (R29)."""

_PAST_ENTRY_BYTES = 8

STORED_COUNTER_MAX = 2**43 - 1
"""The greatest counter of a dot that can be stored."""
assert STORED_COUNTER_MAX > DOT_COUNTER_MAX, "the test for free space uses one more"


EXAMINED_PER_LISTED = 10
"""To fill one part of a listing, a store examines at most so many versions per version
that fits into the part."""


def part_bytes(version: Version) -> int:
    """
    Return the size that a version counts for in one part of a listing.

    An entry of its past counts as 8 bytes, its size on disk.  In a message it takes
    about 40, so a part of 256 KiB becomes a message of 1.3 MiB at worst.
    """
    values = len(version.key.encode()) + len(version.value or b"")
    return values + _PAST_ENTRY_BYTES * len(version.past)


class SnapshotLost(KVSError):
    """The store closed a snapshot because its log grew too long: pull again."""

    code = "snapshot_lost"
    status = 503


class Snapshot(Protocol):
    """The store at one instant; later commits do not change it."""

    @property
    def state(self) -> ReplicaState:
        """The state record; ``retired`` and ``membership`` may be missing."""

    @property
    def result(self) -> CommitResult:
        """Hash and unfolded count."""

    def missing(
        self,
        base: VersionVector,
        after: Cursor,
        *,
        versions_max: int,
        bytes_max: int,
    ) -> tuple[list[Version], Cursor | None]:
        """
        Return one part of the visible versions that ``base`` does not cover.

        One actor comes after the other, each in the order of its counters.  The VV of
        the snapshot covers all of them.  Some may be dominated, if not folded yet.

        :param after: ``START``, or the cursor that the last call returned.
        :param versions_max: the most versions in the part, > 0.
        :param bytes_max: the most bytes in the part, counted by ``part_bytes``; a
            larger version gets a part of its own.
        :returns: the versions, and the cursor for the next part, which is None after
            the last part.  A part may be empty, if many versions were doomed.
        :raises SnapshotLost: if the store closed the snapshot to shrink its log.
        :raises ValueDamaged: if a value does not match its hash.
        """

    def live(self, after: Cursor, *, dots_max: int) -> tuple[LiveDots, Cursor | None]:
        """
        Return one part of the dots of all visible versions (R10).

        As in ``missing``, some versions may be dominated by others.

        :param after: ``START``, or the cursor that the last call returned.
        :param dots_max: the most dots in the part, > 0.
        :returns: ascending counters by actor, and the cursor for the next part, which
            is None after the last part.
        :raises SnapshotLost: if the store closed the snapshot to shrink its log.
        """

    def close(self) -> None:
        """Release the snapshot; safe to call twice."""


class Storage(VersionReader, Protocol):
    """A store of versions.  Call its methods on the reactor's thread only."""

    def open(self) -> ReplicaState | None:
        """
        Open the store and drop stages that never became valid.

        :returns: the state record of the last commit; None for a new store.
        :raises StoreRefused: if it is in use or damaged, has a newer format, or belongs
            to another node or cluster.  The message names the file.
        :raises DiskFull: if it is new or must be upgraded, and there is no space, or if
            another program has locked it for a minute.
        """

    @property
    def result(self) -> CommitResult:
        """Hash and unfolded count after the last published commit."""

    @property
    def size_bytes(self) -> int:
        """Size of the files on disk, or of keys and values in memory."""

    @property
    def damaged(self) -> int:
        """How many stored versions were found since the start that do not match their
        hashes: their value is ``DAMAGED``.  In memory there are none.
        """
        return 0

    def unsettled(
        self,
        upto: VersionVector,
        after: Cursor,
        *,
        versions_max: int,
        bytes_max: int,
    ) -> tuple[list[str], Cursor | None]:
        """
        Return one part of the keys that compaction has work on.

        These are the keys of visible versions that still have a past or are tombstones,
        after the last published commit.  The cost depends on the number of such
        versions, not on the size of the store.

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
        Return the next range of pasts; only while no stage is valid.

        It examines the versions that ``unsettled`` would, but those of one actor only,
        and does not load them.

        :returns: the range, or None if it has no such pasts, and the next cursor; None
            if there is nothing more to examine.
        """

    def expiring(
        self, before: Expiry, *, versions_max: int
    ) -> list[tuple[Expiry, str]]:
        """
        Return the versions that expire before a position, the latest first.

        :param versions_max: the most versions to return, > 0.
        :returns: positions and keys; also of versions that are not visible.
        """

    def when_broken(self, told: Callable[[Failure], None]) -> None:
        """
        Call ``told`` once if the store becomes unusable outside a commit.

        The node must stop then.  A store to which this cannot happen ignores the call.
        """
        return

    def commit(self, commit: Commit) -> Deferred[CommitResult]:
        """
        Make one change durable.

        Wait for its Deferred before the next commit.  Until it fires, the keys that the
        commit changes may read as before or after it; all other keys read the same.

        Several stages may be filled at the same time, but each dot is stored only once.
        If a part of a stage brings a version that is visible already, the store skips
        it.  If the version is in another stage that is being filled, the store moves
        it; that other stage can then only be dropped.

        :returns: fires on the reactor's thread when the commit is durable and visible.
            Fails with ``DiskFull`` if nothing was stored; the store remains usable.
            After any other failure the node must stop.
        """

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
