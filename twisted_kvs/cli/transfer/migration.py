"""
Writes the keys of another store as bulk loads, and names what it leaves out.

Invariant: a key is one line, so it is written completely or not at all.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import NamedTuple, TypeAlias

from twisted_kvs.core.causality import COUNTER_MAX
from twisted_kvs.core.databases import NAME_BYTES_MAX, in_words, marked_key
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.keys import stored_key
from twisted_kvs.core.messages.results import Entry
from twisted_kvs.web.bodies import KeyLine, state_of, to_json

from .backup_files import PIECE_BYTES

NAMED_MAX = 5
"""So many things are named that are left out for one reason; the rest is counted."""
_SHOWN_BYTES = 200
"""Of a name that is too long."""
_OUTCOMES_MAX = 500
"""A piece ends after so many, since a node gives up a load that sends nothing."""
_PIECES_MAX = 6
"""Of one load.  Socket buffers would hold seconds of work for the node, and a failure
of the source would show only after that."""


class Moved(NamedTuple):
    """A key of another store."""

    database: int
    name: bytes
    value: bytes
    """As it is stored here."""
    expires: int = 0
    """Microseconds since the epoch; 0: never."""


class LeftOut(NamedTuple):
    """What cannot be stored here."""

    what: str
    why: str
    keys: int = 1

    @classmethod
    def key(cls, database: int, name: bytes, why: str) -> LeftOut:
        """Return it for one key."""
        if len(name) > NAME_BYTES_MAX:
            name = name[:_SHOWN_BYTES] + b"..."
        return cls(in_words(marked_key(database, name)), why)


Outcome: TypeAlias = Moved | LeftOut


class Move:
    """One import; its attributes are complete when ``loads`` has ended."""

    def __init__(
        self, warn: Callable[[str], object], *, names_all: bool = False
    ) -> None:
        """:param names_all: whether more than ``NAMED_MAX`` are named for a reason."""
        self._warn = warn
        self._names_all = names_all
        self._reasons: Counter[str] = Counter()
        self._has_found = False
        self.left_out = 0
        """Keys."""
        self.error: KVSError | None = None
        """Why the source has ended early."""

    @property
    def complete(self) -> bool:
        """Whether nothing was left out."""
        return not self._reasons

    def sum_up(self, database: int | None = None) -> None:
        """
        Say how much was left out for each reason, if not all of it was named.

        :param database: the only one that was read; None: all were.
        """
        for why, count in self._reasons.most_common():
            if count > NAMED_MAX:
                rest = "" if self._names_all else "; --verbose names all"
                self._warn(f"left out {count} in all: {why}{rest}")
        if not (self._has_found or self.error):
            where = "" if database is None else f" in database {database}"
            self._warn(f"the source has no keys{where}")

    def loads(self, outcomes: Iterable[Outcome]) -> Iterator[Iterable[bytes]]:
        """
        Yield the pieces of each load; they must be used up before the next one.

        A piece is whole lines.  They end in good order also if the source fails.
        """
        pieces = self._pieces(outcomes)
        for first in pieces:
            yield chain([first], islice(pieces, _PIECES_MAX - 1))

    def _pieces(self, outcomes: Iterable[Outcome]) -> Iterator[bytes]:
        piece = bytearray()
        try:
            for number, outcome in enumerate(outcomes, 1):
                piece += self._line(outcome)
                if len(piece) >= PIECE_BYTES or number % _OUTCOMES_MAX == 0:
                    yield bytes(piece) or b"\n"
                    piece.clear()
        except KVSError as error:
            self.error = error
        yield bytes(piece)

    def _line(self, outcome: Outcome) -> bytes:
        self._has_found = True
        if isinstance(outcome, Moved):
            database, name, value, expires = outcome
            try:
                key = stored_key(database, name)
            except KVSError as error:
                return self._line(LeftOut.key(database, name, str(error)))
            # With an ETag, as in a backup: KVS_VALUE_BYTES_MAX does not end the load.
            entry = Entry(key, value, min(expires, COUNTER_MAX), "moved")
            return to_json(state_of(entry, KeyLine))
        # Values that are too large have one reason, whatever their sizes.
        why = re.sub("(?<=has )[0-9]+|(?<=they are )[0-9]+", "N", outcome.why)
        self._reasons[why] += 1
        if self._names_all or self._reasons[why] <= NAMED_MAX:
            self._warn(f"left out {outcome.what}: {outcome.why}")
        self.left_out += outcome.keys
        return b""
