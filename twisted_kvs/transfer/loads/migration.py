"""
Imports the keys of Redis, Consul or etcd as bulk loads, and reports skipped data.

Invariant: a key is one line, so it is written completely or not at all.  Only a large
value has several lines, which are all in one load.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import NamedTuple, TypeAlias

from twisted_kvs.core.causality import COUNTER_MAX
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.formats.functions import Library
from twisted_kvs.core.keys.databases import NAME_BYTES_MAX, encoded_key, in_words
from twisted_kvs.core.keys.validation import stored_key
from twisted_kvs.core.messages.results import Entry
from twisted_kvs.transfer.backups.files import PIECE_BYTES
from twisted_kvs.web.bulk.group_lines import GroupPart
from twisted_kvs.web.messages.bodies import KeyLine, state_of, to_json

NAMED_MAX = 5
"""How many skipped keys an import names for each reason; it only counts the others."""
_SHOWN_BYTES = 200
"""How many bytes of an overlong key name a warning shows."""
_OUTCOMES_MAX = 500
"""
The most keys, imported or skipped, for one chunk of a bulk load.  A node aborts a load
that sends nothing, so skipped keys must end a chunk, too.
"""
_PIECES_MAX = 6
"""
The most chunks in one bulk load.  With more chunks, socket buffers would hold seconds
of work for the node, and a failure of the source would show only after that work.
"""


class ImportedKey(NamedTuple):
    """A key that was read from another store, such as Redis, ready to be imported."""

    database: int
    name: bytes
    value: bytes
    """The value in this store's encoding."""
    expires: int = 0
    """In microseconds since the epoch; 0: never."""
    offset: int = 0
    """For a part of a large value: how many items or elements precede it."""
    has_more: bool = False
    """Whether another part of the value follows."""
    group: GroupPart | None = None


class LeftOut(NamedTuple):
    """Data of another store that an import skips, with the reason."""

    what: str
    why: str
    key_count: int = 1
    """How many whole keys are skipped; 0 for other data, such as a library."""

    @classmethod
    def key(cls, database: int, name: bytes, why: str) -> LeftOut:
        if len(name) > NAME_BYTES_MAX:
            name = name[:_SHOWN_BYTES] + b"..."
        return cls(in_words(encoded_key(database, name)), why)


Outcome: TypeAlias = ImportedKey | Library | LeftOut


class Migration:
    """
    One import from another store: builds its bulk loads, and counts skipped keys.

    The attributes are final when ``loads`` is exhausted.
    """

    def __init__(self, warn: Callable[[str], object], *, verbose: bool = False) -> None:
        """
        :param verbose: whether to name all skipped keys, not only ``NAMED_MAX`` for
            each reason.
        """
        self._warn = warn
        self._verbose = verbose
        self._reasons: Counter[str] = Counter()
        self._source_has_data = self._is_within_value = False
        self.left_out = 0
        """The number of skipped keys."""
        self.error: KVSError | None = None
        """The error with which reading the source store has ended early, if any."""

    @property
    def is_complete(self) -> bool:
        """Whether the import has skipped nothing."""
        return not self._reasons

    def print_summary(self, database: int | None = None) -> None:
        """
        Print how much the import has skipped, for each reason that occurred often.

        :param database: the only database that was read; None: all were.
        """
        for why, count in self._reasons.most_common():
            if count > NAMED_MAX:
                hint = "" if self._verbose else "; --verbose names all"
                self._warn(f"left out {count} in all: {why}{hint}")
        if not (self._source_has_data or self.error):
            where = "" if database is None else f" in database {database}"
            self._warn(f"the source has no keys{where}")

    def loads(self, outcomes: Iterable[Outcome]) -> Iterator[Iterable[bytes]]:
        """
        Yield the body of each bulk load, as chunks; consume each before the next.

        A chunk has whole lines.  If the source fails, the last load still ends cleanly,
        and ``error`` is set.
        """
        pieces = self._pieces(outcomes)
        for first in pieces:
            yield chain([first], self._rest_of_load(pieces))

    def _rest_of_load(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        for count, piece in enumerate(pieces, 2):
            yield piece
            if count >= _PIECES_MAX and not self._is_within_value:
                return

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
        self._source_has_data = True
        if isinstance(outcome, Library):
            return to_json(outcome)
        if isinstance(outcome, ImportedKey):
            database, name, value, expires, offset, self._is_within_value, group = (
                outcome
            )
            try:
                key = stored_key(database, name)
            except KVSError as error:
                left_out = LeftOut.key(database, name, str(error))
                return b"" if offset else self._line(left_out)
            # Add an ETag, as a backup has, so that KVS_VALUE_BYTES_MAX does not end the
            # load.
            entry = Entry(key, value, min(expires, COUNTER_MAX), "moved")
            line = to_json(state_of(entry, KeyLine))
            if group:
                line = b'%b,"group":%b}\n' % (line[:-2], to_json(group)[:-1])
            return b'{"offset":%d,%b' % (offset, line[1:]) if offset else line
        self.leave_out(outcome)
        return b""

    def leave_out(self, outcome: LeftOut) -> None:
        """Count skipped data; warn of it, unless its reason has had enough warnings."""
        self._source_has_data = True
        # Drop the numbers, so that all values that are too large share one reason.
        why = re.sub("(?<=has )[0-9]+|(?<=they are )[0-9]+", "N", outcome.why)
        self._reasons[why] += 1
        if self._verbose or self._reasons[why] <= NAMED_MAX:
            self._warn(f"left out {outcome.what}: {outcome.why}")
        self.left_out += outcome.key_count
