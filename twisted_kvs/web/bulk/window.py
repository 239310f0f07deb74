"""
Sorts the lines of a bulk load by key, a window at a time, and splits them into batches.

In a large store, unsorted keys each land on a different page of SQLite's index, and a
commit writes every page that it has changed.  Sorted keys share these pages.  A
``LoadWindow`` holds the consecutive lines that are sorted together.

Invariant: a window has one line for each key at most, so the writes of a key keep their
order.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import accumulate

from msgspec import Struct

from twisted_kvs.core.crdt.draft import ITEMS_MAX
from twisted_kvs.core.messages.requests import WRITES_MAX, Hidden, Write
from twisted_kvs.web.messages.batches import count_items

BATCH_BYTES = 2**20
"""A batch ends at this size; a larger value has a batch of its own."""
WINDOW_BATCHES_MAX, WINDOW_BYTES_MAX = 100, 8 * 2**20
EARLIER_LINES_PER_LINE = 8
"""
A window may hold one line for every this many lines that the load has read before.  So
windows grow with the load: sorting saves more as the index grows.
"""
PAUSE_S = 0.05
"""
How long a window waits for more lines before it is written.  It cannot wait until it is
full: the next line of a change feed may take an hour.
"""
LINE_S = 0.0002
"""Each line keeps its window open this much longer, so only a fast client fills a
window."""


@dataclass(slots=True)
class LoadedValue:
    """A value that further lines of a bulk load may continue."""

    key: str
    length: int = 0
    is_written: bool = False
    """Whether its first line is stored; if ``only_new`` skips that line, it skips the
    later ones, too."""


class LoadLine(Struct, gc=False):
    """A parsed line of a bulk load that writes a key."""

    number: int
    size: int
    write: Write
    hidden: tuple[Hidden, ...]
    large_value: LoadedValue | None
    appends: bool
    """Whether the line continues the value of the line before."""


class LoadBatch:
    """Lines of a bulk load that are written together."""

    def __init__(self, first: int) -> None:
        self.first_line = first
        """The lowest line number in this batch and all later batches, for errors."""
        self.writes: dict[str, Write] = {}
        self.hidden: dict[str, tuple[Hidden, ...]] = {}
        self.large_values: dict[str, LoadedValue] = {}
        self.appended: set[str] = set()
        """The keys whose first lines were in earlier batches."""
        self._versions = self._size = self._items = 0

    def add(self, line: LoadLine) -> bool:
        """Add a line; return False if the batch is full."""
        key = line.write.key
        self._versions += 1 + len(line.hidden)
        self._size += line.size
        self._items += count_items(line.write.value)
        if self.writes and (
            self._versions > WRITES_MAX
            or self._size > BATCH_BYTES
            or self._items > ITEMS_MAX
        ):
            return False
        self.writes[key] = line.write
        if line.hidden:
            self.hidden[key] = line.hidden
        if line.large_value:
            self.large_values[key] = line.large_value
            if line.appends:
                self.appended.add(key)
        return True


class LoadWindow:
    """Consecutive lines of a bulk load, which may be written in any order."""

    def __init__(self, earlier_lines: int) -> None:
        batches = earlier_lines // (EARLIER_LINES_PER_LINE * WRITES_MAX)
        batches = max(1, min(batches, WINDOW_BATCHES_MAX))
        self._lines_max = batches * WRITES_MAX
        self._bytes_left = min(batches * BATCH_BYTES, WINDOW_BYTES_MAX)
        self._lines: dict[str, LoadLine] = {}
        self._began_at = 0.0

    def __len__(self) -> int:
        return len(self._lines)

    def accepts(self, key: str, size: int) -> bool:
        """Whether the window has room for ``size`` bytes, and no line for this key."""
        has_room = len(self._lines) < self._lines_max and size <= self._bytes_left
        return has_room and key not in self._lines

    def add(self, line: LoadLine, now: float) -> None:
        if not self._lines:
            self._began_at = now
        self._lines[line.write.key] = line
        self._bytes_left -= line.size

    def wait_s(self, now: float) -> float | None:
        """Return how long to wait for more lines; None if there is nothing to write."""
        if not self._lines:
            return None
        late_s = now - self._began_at - LINE_S * len(self._lines)
        return max(0.0, PAUSE_S - max(0.0, late_s))

    def batches(self) -> Iterator[LoadBatch]:
        """Yield the lines in batches; sorted by key if they are too many for one."""
        keys = list(self._lines)
        if len(keys) > WRITES_MAX:
            # Leave the first and the last line where they are: they may be parts of
            # large values, which should be incomplete only briefly.
            keys[1:-1] = sorted(keys[1:-1])
        lines = [self._lines[key] for key in keys]
        if not lines:
            return
        lowest = list(accumulate([line.number for line in reversed(lines)], min))
        batch = LoadBatch(lowest[-1])
        for line, first in zip(lines, reversed(lowest), strict=True):
            while not batch.add(line):
                yield batch
                batch = LoadBatch(first)
        yield batch
