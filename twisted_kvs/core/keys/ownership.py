"""
Lets a part above the node keep keys for itself, without the node knowing what for.

Say that this part, the owner, fills the keys ``price:...`` from elsewhere.  A client's
``SET price:1``, a ``FLUSHDB`` or an eviction would change them, and the owner would
never notice.  Each path could ask the owner, but then each would have to know its
records, and a new path would forget to.

So the owner makes reservations, and each path asks the node's table of rules
(``rules.py``).  The reservations follow from the owner's records, which are ordinary
keys.  So each replica finds the same ones (``core/queries/owner_records.py``), also
after a restart.  The owner's own writes say that they are its own (``OwnerOptions``).

``links/linked_keys.py`` has the one owner.  ``requests/test_kinds_of_keys.py``
tries each kind of key on each path.

Rule: R45, eviction.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from itertools import chain
from typing import NamedTuple

from msgspec import Struct

from twisted_kvs.core.errors import Forbidden

from .databases import database_and_name, in_words


class Reservation(Struct, frozen=True, gc=False):
    """A key, or all keys with a prefix, that no eviction and no flush removes."""

    db: int
    name: bytes
    is_prefix: bool
    refusal: str = ""
    """Why only the owner may write such a key, in words that follow the key's name.
    Empty if clients may write it."""


class Wording(NamedTuple):
    """The owner's words for the errors of a full node, which operators act on."""

    keys: str = "reserved keys"
    writes: str = "the owner's writes"
    """The subject of "leave a tenth of the cap free"."""
    remedy: str = "delete reserved keys"
    """How to make room for those writes."""
    over_quota: str = "{name} would exceed its quota"


class KeyOwner:
    """What a node asks the owner of keys.  This base class owns none."""

    records = ""
    """The prefix of the keys from whose values the reservations follow."""
    own_prefix = ""
    """The prefix of its records and of its other state, if it has any."""
    version_key = ""
    """A key that is written together with any record, so that replicas notice."""
    follows_commits = False
    """Whether a changed record counts from its commit on.  If not, it counts from the
    next round of background work, so that many changes cost one reading."""
    admits_loads = True
    """Whether a bulk load may write as the owner."""
    forbidden: type[Forbidden] = Forbidden
    """The error for a client that writes a key of the owner."""
    wording = Wording()

    def reservations(self, records: Iterable[bytes | None]) -> Iterable[Reservation]:
        """Return the reservations, given the values of all keys under ``records``."""
        return ()

    def added_since(self, version: bytes | None, etag: str) -> list[str] | None:
        """
        Return the keys of the records that were written since an earlier version; None
        if they are not known, or some reservation may have ended.

        :param version: the present value of ``version_key``.
        :param etag: the earlier ETag of that key.
        """
        return None

    def is_state(self, key: str) -> bool:
        """Whether a key has only the owner's state, which it may grow at any limit."""
        return False


class OwnedKeys:
    """
    The reservations by key; ``in`` says whether a key has one.

    >>> owned = OwnedKeys([Reservation(0, b"price:", True, "is a copy")])
    >>> "price:1" in owned, "sale:1" in owned
    (True, False)
    >>> print(owned.refusal("price:1"))
    'price:1' is a copy
    """

    def __init__(
        self,
        reservations: Iterable[Reservation],
        forbidden: type[Forbidden] = Forbidden,
    ) -> None:
        self._forbidden = forbidden
        self._names = defaultdict[int | None, set[tuple[int, bytes]]](set)
        """By the length of the prefix, and under None for whole names.  So a key costs
        one lookup for each length, however many reservations there are."""
        self._refusals = defaultdict[int | None, dict[tuple[int, bytes], str]](dict)
        self.add(reservations)

    def add(self, reservations: Iterable[Reservation]) -> None:
        for one in reservations:
            length = len(one.name) if one.is_prefix else None
            self._names[length].add(name := (one.db, one.name))
            if one.refusal:
                self._refusals[length][name] = one.refusal
        self.refuses_any = bool(self._refusals)
        """Whether there is a key that clients may not write."""

    def __contains__(self, key: str) -> bool:
        if self._names:
            db, name = database_and_name(key)
            for length, names in self._names.items():
                if (db, name[:length]) in names:
                    return True
        return False

    def names(self, database: int) -> list[bytes]:
        """Return the reserved names and prefixes of one database."""
        found = chain.from_iterable(self._names.values())
        return [name for db, name in found if db == database]

    def refusal(self, key: str) -> Forbidden | None:
        """Return the error for a client that writes a key; None if it may write it."""
        db, name = database_and_name(key)
        for length, refusals in self._refusals.items():
            if refusal := refusals.get((db, name[:length])):
                return self._forbidden(f"{in_words(key)} {refusal}")
        return None
