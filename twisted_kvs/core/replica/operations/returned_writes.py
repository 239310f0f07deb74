"""
Recovers writes that the cluster gave up as lost, but that a node still has.

A node was removed while it was cut off, or its old disk is put back::

    node C      writes key = new during a partition
    the client  writes at node A, with a causal payload that names C's write
    operator    removes C; the others give that missing write up as lost
    node A      writes key = newer
    operator    adds C again

Each write has an id, its dot, which version vectors cover.  To give a write up, the
other nodes have raised their vectors over its dot.  So they never pull ``new``, and
would ignore it if C pushed it.  C could write the value again as a client does.  But it
would then get a new timestamp, and win against ``newer``.

So C copies the version under a new dot, and keeps its value, timestamp and expiry.  The
copy is concurrent with ``newer``, as the original was.  All nodes keep both as
siblings, and show ``newer``.  A key that only C has written shows C's value.

``replication/lost_writes.py`` calls ``write`` for each key with such a version, when
the node hears what was given up (the cuts; see ``records/cuts.py``).  It then calls
``end``, for the deletes of which no version is left to copy.

The case is ``test_h25_what_was_written_meanwhile_replaces_nothing`` in
``protocol/test_lost_writes.py``.  All cases:
``docs/internals/protocol/compaction.md``.

Rules: R3, write; R8, eager push; R10, floor and full join; R28, lost writes;
R45, eviction.
"""

from __future__ import annotations

import random

from twisted_kvs.core.causality import VersionVector, join, leq
from twisted_kvs.core.gc.bulk_seals import BulkSeal, is_bulk
from twisted_kvs.core.keys.rows import is_clear
from twisted_kvs.core.keys.validation import NO_KEY
from twisted_kvs.core.replica.records.writers import Writer, Writers
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import SEAL_TS, Antichain, Version, effective_ts


class ReturnedWrites:
    """Writes the copies.  Each keeps its value, timestamp and expiry."""

    def __init__(self, replica: Replica, rng: random.Random) -> None:
        """
        :param rng: draws new actors, the identities under which the copies are made.
        """
        self._replica = replica
        self._rng = rng
        self._writers: dict[tuple[bool, int], Writer] = {}
        """The actors for the copies, by whether this node has the whole past of the
        key, and by the version's index among its siblings."""

    @property
    def dots(self) -> VersionVector:
        """The version vector of all copies written so far."""
        return {writer.actor: writer.counter for writer in self._writers.values()}

    def write(self, key: str) -> list[Version]:
        """
        Copy all siblings of a key that has a returned write, and return the copies.

        They stay concurrent with each other, and replace what the originals had
        replaced.
        """
        antichains, copies = self._replica.antichains, list[Version]()
        applied = antichains.values.reading(antichains.applied)
        # A bulk seal is one final tombstone for many keys.  Copy it key by key: a copy
        # of the whole would list no keys for the change feed.
        for bulk in filter(is_bulk, applied(key)):
            for seal in BulkSeal.of(bulk).seals():
                copies += [] if applied(seal.key) else self._copy(seal.key, (seal,))
        return copies + self._copy(key, applied(key))

    def _copy(self, key: str, siblings: Antichain) -> list[Version]:
        replica, copies = self._replica, list[Version]()
        past = replica.replaced([key])
        if not any(replica.cuts.above(version.dot) for version in siblings):
            return copies
        # Keys whose past names missing writes get separate actors.  Otherwise all later
        # copies would replace these missing writes.
        has_past = leq(past, replica.applied.vv)
        for index, version in enumerate(siblings):
            # The writes of an actor come after each other, so each sibling gets an
            # actor of its own.
            if (has_past, index) not in self._writers:
                self._writers[has_past, index] = self._new_writer()
            writer = self._writers[has_past, index]
            upto = join(past, writer.upto)
            # All copies come after the evicted versions, so no copy names them in
            # ``evicted``.
            ts = effective_ts(version, siblings)
            has_value = ts != SEAL_TS or is_clear(key)
            write = key, version.value if has_value else None, version.expires
            copies.append(writer.mint(write, ts=ts, past=upto))
            replica.add_concurrent(copies[-1])
        return copies

    def end(self) -> None:
        """
        Make the other nodes apply the deletes among the returned writes.

        Compaction may have left no trace of such a delete here.  So this writes a seal
        (a final tombstone) that replaces nothing, and raises the floor over that seal.
        A node whose vector is below a peer's floor may have missed deletes.  So the
        other nodes take a full join, which removes the versions that this node lacks.
        """
        replica, writer = self._replica, self._new_writer()
        # Skip a counter: a peer then refuses a push of the seal, and pulls it together
        # with everything else that is here.
        writer.skip(1)
        # Use ``NO_KEY``: at a client's key the seal would replace versions below the
        # floor.
        seal = writer.mint((NO_KEY, None, 0), ts=SEAL_TS, past=replica.applied.floor)
        replica.add_concurrent(seal)
        replica.raise_floor(seal.upto)

    def _new_writer(self) -> Writer:
        return Writers(self._replica.name, self._rng).first
