"""
Convert versions to rows of the database and back.

The table ``version`` has one row for each write, not for each key.  An actor is one
process of a node, and counts its writes.  Actor and counter together are the write's
dot.  Here actor ``A`` sets ``k``, and then ``B`` overwrites it and deletes it:

>>> database = apsw.Connection(":memory:")
>>> _ = database.execute("CREATE TABLE actor (id, name)")
>>> pack = ActorNumbers(database).pack
>>> pack(Version("A", 1, "k", b'"red"', ts=100, past={}), stage=0)
(8796093022209, 'k', b'"red"', 100, None, 0, 8188294999506254866, 0, 2891107167)
>>> row = pack(Version("B", 1, "k", b'"blue"', ts=200, past={"A": 1}), stage=0)
>>> divmod(row[DOT], 2**43), row[VALUE], msgspec.msgpack.decode(row[4])
((2, 1), b'"blue"', [1, 1])
>>> row = pack(Version("B", 2, "k", None, ts=300, past={"A": 1, "B": 1}), stage=0)
>>> divmod(row[DOT], 2**43), row[VALUE], msgspec.msgpack.decode(row[4])
((2, 2), b'', [1, 1, 2, 1])

The columns are, in this order:

* ``dot``: ``number of the actor << 43 | counter``.  8796093022209 is write 1 of actor
  number 1, which is ``A``.
* ``key`` and ``value``.  The empty value of the third row makes it a tombstone.
* ``ts``: the timestamp in microseconds, which decides between siblings.
* ``past``: the writes that this one comes after, as pairs of actor number and counter.
  ``[1, 1]`` covers the first row, so the commit of "blue" removes that row.  If ``B``
  had not seen "red", both rows would stay, as siblings.
* ``stage``: 0, unless the row came in a large delta that is not merged yet
  (``storage/api.py``).
* ``hash``: a checksum of dot, value and expiry, which reads compare.
* ``expires``: the end of the TTL in microseconds; 0: never.
* ``key_hash``: a checksum of the key.

Invariant: the primary key of a row is its dot.  So the versions of an actor are stored
next to each other, in the order of their counters: deltas are read sequentially, and
appending does not split pages.  The bits allow a million actors, and three months of a
million writes a second in one process.

A store numbers actors from 1 in the order in which it first sees them.  A number is
never reused, not even after the last version of its actor is gone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import reduce
from operator import xor
from typing import Final, TypeAlias

import apsw
import msgspec
from attrs import define

from twisted_kvs.core.causality import Actor, Dot, VersionVector, lacking
from twisted_kvs.core.unread import Unread
from twisted_kvs.core.values import DAMAGED
from twisted_kvs.core.versions import Evicted, Outline, Version, key_hash, version_hash
from twisted_kvs.storage.api import STORED_COUNTER_MAX

from .pieces import read_pieces, row_label
from .vectors import StoredVectors

COUNTER_BITS = 43
ACTORS_MAX = 2 ** (63 - COUNTER_BITS) - 1
assert STORED_COUNTER_MAX == 2**COUNTER_BITS - 1

HASH_MASK = 2**64 - 1

AllColumns: TypeAlias = tuple[int, str, bytes, int, bytes | None, int, int, int, int]
"""The columns of the table ``version``, in its order."""
DOT: Final = 0
KEY: Final = 1
VALUE: Final = 2
HASH: Final = 6
EXPIRES: Final = 7
"""Indexes into ``AllColumns``, for code that reads only some of the columns."""
Columns: TypeAlias = tuple[int, bytes | int, int, bytes | None, int, int | None]
"""The columns that make a version, without its key: dot, value, ts, past, expires and
hash.  An integer in place of the value refers to its pieces."""

_encode_past = msgspec.msgpack.Encoder().encode
_decode_past = msgspec.msgpack.Decoder(list[int]).decode


@define(eq=False, repr=False, slots=False)
class ActorNumbers:
    """
    Maps actors to small numbers, and converts versions to rows.

    Each thread has its own instance, a cache of the table ``actor``.

    The writing thread assigns numbers and stores them with its commit.  The reactor's
    thread reads the table again when it meets a number that it does not know.  Rows are
    only ever added to that table.
    """

    _connection: apsw.Connection
    _on_damage: Callable[[Dot], None] = lambda dot: None
    """Called when a version is read that does not match its hash."""

    def __attrs_post_init__(self) -> None:
        """Read the table of actors through ``connection``, now and when it grows."""
        self.vectors = StoredVectors(self._connection)
        self._numbers: dict[Actor, int] = {}
        self._names: dict[int, Actor] = {}
        self._last_assigned = self._last_stored = self._last_confirmed = 0
        """Three actor numbers: the greatest that is assigned, the greatest in the
        table, and the greatest in the table when ``find_stored`` last looked."""
        self._last_past: tuple[VersionVector, bytes | None] = {}, None
        """The last past that was encoded, cached: the versions of a batch share one."""
        self._last_decoded: tuple[bytes | None, tuple[VersionVector, Evicted]]
        self._last_decoded = None, ({}, ())
        """The last past that was decoded, cached for the same reason."""
        self.refresh()

    def refresh(self) -> None:
        rows = self._connection.execute(
            "SELECT id, name FROM actor WHERE id > ? ORDER BY id", (self._last_stored,)
        )
        for number, name in rows:
            self._numbers[name] = number
            self._names[number] = name
            # Assigned numbers above this one still have to be stored.
            self._last_stored = number
            self._last_assigned = max(number, self._last_assigned)

    def name(self, number: int) -> Actor:
        """Return the actor of a number that a stored row contains."""
        if number not in self._names:
            self.refresh()
        return self._names[number]

    def named(self, dot: int) -> Dot:
        """Return the dot that a row's primary key encodes."""
        return self.name(dot >> COUNTER_BITS), dot & STORED_COUNTER_MAX

    def find(self, actor: Actor) -> int | None:
        """Return the number that stands for an actor in rows; None if it has none."""
        if actor not in self._numbers:
            self.refresh()
        return self._numbers.get(actor)

    def assign(self, actor: Actor) -> int:
        """
        Return an actor's number, a new one if needed; for the writing thread only.
        """
        number = self._numbers.get(actor)
        if number is None:
            number = self._last_assigned + 1
            if number > ACTORS_MAX:
                raise ValueError(f"a store can hold at most {ACTORS_MAX} actors")
            self._last_assigned = number
            self._numbers[actor] = number
            self._names[number] = actor
        return number

    @property
    def has_new(self) -> bool:
        """Whether actors have been numbered that are not in the database yet."""
        return self._last_stored < self._last_assigned

    def store_new(self) -> None:
        """
        Insert the actors that the table lacks, also those of a rolled-back transaction.
        """
        new = range(self._last_stored + 1, self._last_assigned + 1)
        if new:
            self._connection.executemany(
                "INSERT INTO actor VALUES (?, ?)", [(n, self._names[n]) for n in new]
            )

    def find_stored(self) -> None:
        """Re-read which actors are in the database; call after a commit or rollback."""
        if self._last_confirmed == self._last_assigned:
            return
        query = "SELECT ifnull(max(id), 0) FROM actor"
        [(self._last_stored,)] = self._connection.execute(query)
        self._last_confirmed = self._last_stored

    def dot(self, dot: Dot) -> int | None:
        """Return the primary key for a dot; None if no row can have it."""
        number = self._numbers.get(dot[0])
        if number is None or dot[1] > STORED_COUNTER_MAX:
            return None
        return number << COUNTER_BITS | dot[1]

    def stored_dot(self, dot: Dot) -> int:
        """Return the primary key of a version that is known to be stored."""
        number = self.find(dot[0])
        assert number is not None
        return number << COUNTER_BITS | dot[1]

    def pack(self, version: Version, stage: int) -> AllColumns:
        """
        Convert a version to a row of the table ``version``.

        :raises ValueError: if the counter of its dot is too great to be stored.
        """
        if version.counter > STORED_COUNTER_MAX:
            raise ValueError(
                f"counter {version.counter} of {version.actor} is too great to be "
                f"stored; the greatest is {STORED_COUNTER_MAX}"
            )
        number = self._numbers.get(version.actor) or self.assign(version.actor)
        past, packed = self._last_past
        if version.evicted:
            packed = self._pack_past(version)
        elif version.past is not past and version.past != past:
            packed = self._pack_past(version)
            self._last_past = version.past, packed
        return (
            number << COUNTER_BITS | version.counter,
            version.key,
            # Only a tombstone has no value: JSON text is never empty.
            version.value or b"",
            version.ts,
            packed,
            stage,
            as_signed(version_hash(version)),
            version.expires,
            key_hash(version.key),
        )

    def _pack_past(self, version: Version) -> bytes | None:
        """
        Encode a past as pairs of actor and counter; a generation of retired actors is
        numbered like one actor.

        An eviction's tombstone appends actor, counter and timestamp of each evicted
        version, and their negated count.
        """
        flat: list[int] = []
        for actor, counter in self.vectors.pack(version.past).items():
            flat += self._numbers.get(actor) or self.assign(actor), counter
        if version.evicted:
            for actor, counter, ts in version.evicted:
                flat += self.assign(actor), counter, ts
            flat.append(-len(version.evicted))
        return _encode_past(flat) if flat else None

    def unpack(
        self, key: str, columns: Columns, snapshot: apsw.Connection | None = None
    ) -> Version:
        """
        Convert a row of the database to a version, and verify its checksum.

        :param columns: the row without the key.  If the hash is None, it is not
            compared.
        :param snapshot: the connection that has read the row, if not the usual one.
        :returns: the version; its value is ``DAMAGED`` if the row does not match its
            hash.
        """
        dot, value, ts, packed, expires, hash_ = columns
        in_pieces = False
        if isinstance(value, int):
            label, in_pieces = row_label(dot, expires, hash_), True
            value = read_pieces(snapshot or self._connection, value, label) or DAMAGED
            if value == DAMAGED:
                self._on_damage(self.named(dot))
        if packed != self._last_decoded[0]:
            self._last_decoded = packed, self.unpack_past(packed)
        past, evicted = self._last_decoded[1]
        version = Version(
            self.name(dot >> COUNTER_BITS),
            dot & STORED_COUNTER_MAX,
            key,
            value or None,
            ts,
            past,
            expires,
            evicted,
            in_pieces,
        )
        if hash_ is None or version_hash(version) == hash_ & HASH_MASK:
            return version
        if in_pieces:
            # The pieces were verified, so the row has the hash of the whole value.
            return msgspec.structs.replace(version, sampled=False)
        self._on_damage(version.dot)
        return msgspec.structs.replace(version, value=DAMAGED)

    def outline(self, key: str, columns: Columns, value: Unread) -> Outline:
        """Convert a row to an outline; without its value it cannot be verified."""
        dot, _, ts, packed, expires, _ = columns
        if packed != self._last_decoded[0]:
            self._last_decoded = packed, self.unpack_past(packed)
        past, evicted = self._last_decoded[1]
        return Outline(*self.named(dot), key, value, ts, past, expires, evicted)

    def unpack_past(self, packed: bytes | None) -> tuple[VersionVector, Evicted]:
        """Return the past of a row, and the versions that it has evicted."""
        if packed is None:
            return {}, ()
        try:
            flat = _decode_past(packed)
            try:
                return self._named_past(flat)
            except KeyError:
                self.refresh()
                return self._named_past(flat)
        except (msgspec.MsgspecError, LookupError) as error:
            # A damaged past is fatal, unlike a damaged value: it decides which other
            # versions are overwritten.
            raise apsw.CorruptError("the past of a version cannot be read") from error

    def _named_past(self, flat: list[int]) -> tuple[VersionVector, Evicted]:
        names, end = self._names, len(flat)
        evicted: Evicted = ()
        if flat[-1] < 0:
            end += 3 * flat[-1] - 1
            starts = range(end, len(flat) - 1, 3)
            evicted = tuple((names[flat[i]], flat[i + 1], flat[i + 2]) for i in starts)
        past = {names[flat[i]]: flat[i + 1] for i in range(0, end, 2)}
        return self.vectors.unpack(past), evicted

    def spans(
        self, wanted: VersionVector, known: VersionVector
    ) -> list[tuple[int, int]]:
        """
        Return the primary key ranges that ``wanted`` covers, but not ``known``.

        :returns: pairs of primary keys, ascending and without overlap.  A range begins
            after its first key and includes its last.
        """
        spans = []
        for actor, counter in lacking(wanted, known).items():
            base = known.get(actor, 0)
            if (number := self.find(actor)) is not None:
                first = number << COUNTER_BITS
                spans.append(
                    (
                        first | min(base, STORED_COUNTER_MAX),
                        first | min(counter, STORED_COUNTER_MAX),
                    )
                )
        return sorted(spans)


def as_signed(number: int) -> int:
    """Convert an unsigned 64-bit integer to a signed one, as SQLite stores them."""
    return number - 2**64 if number >= 2**63 else number


def join_hashes(hashes: Iterable[int]) -> int:
    """Return the XOR of signed hashes from rows as an unsigned 64-bit integer."""
    return reduce(xor, hashes, 0) & HASH_MASK
