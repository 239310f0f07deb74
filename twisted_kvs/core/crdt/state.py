"""
A merging value with its history: all that is needed to join it with a concurrent one.

``seen`` says which tags a state has seen.  What one sibling has seen and lacks was
removed there; what it has not seen is new.  So a join needs neither pasts nor VV.
After Bieniusa et al., "An optimized conflict-free replicated set" (arXiv 1210.3368).

Cells stay packed until they are used: a command changes few, and most are the same in
all siblings.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

import msgspec

from twisted_kvs.core.causality import Dot
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.values import EMPTIED, merges

from .cells import (
    PLAIN,
    STAMP_BYTES,
    TAG_BYTES,
    Cell,
    make_tag,
    pack_cell,
    unpack_cell,
    writer_of_expiry,
)
from .contents import (
    ONLY,
    Content,
    Items,
    ValueKind,
    kind_of,
    pack_content,
    packed_history,
    unpack_content,
)

SMALL_BYTES_MAX = 1024
"""Smaller values are decoded whole: to try to skip their items would save nothing."""


class Lifetime(NamedTuple):
    """The last change of the time to live."""

    tag: bytes = b""
    """Empty if there was none."""
    expires: int = 0


class Sweep(NamedTuple):
    """What a value forgets when one of its versions has become stable (R34)."""

    dot: Dot
    ts: int
    """Of that version."""
    writers: list[bytes]
    """To be folded."""


class History(msgspec.Struct, array_like=True, gc=False):
    """What a value stores beside its items."""

    marks: list[bytes] = []
    """Only while it is packed; see ``State.marks``."""
    seen: dict[bytes, int] = {}
    """The last stamp of each writer."""
    horizon: int = 0
    """The same for all writers that were folded."""
    born: int = 0
    """When the key last got a value after it had none, by the wall clock."""
    lifetime: Lifetime = Lifetime()
    size: int = 0
    """The bytes of the names and contents of all items."""
    removed: dict[bytes, bytes] = {}
    """Cells that show nothing: the stamp of their removal, and the cell before it."""
    leaving: dict[bytes, bytes] = {}
    """The same; ``sweep`` drops these."""
    sweep: Sweep | None = None

    def has_seen(self, tag: bytes) -> bool:
        """Return whether the value comes after a change; more may follow the tag."""
        known = self.seen.get(tag[STAMP_BYTES:TAG_BYTES], self.horizon)
        return int.from_bytes(tag[:STAMP_BYTES]) <= known


_unpack_history = msgspec.msgpack.Decoder(History | None).decode


class State(Content):
    """A merging value that can be changed."""

    marks: dict[bytes, bytes]
    """For each item, in their order: its tag, or its packed cell if it has more."""
    history: History

    @classmethod
    def of(cls, value: bytes | None, ts: int = 0, expires: int = 0) -> State:
        """
        Return the state of any version.

        A plain value gets the same tag on all nodes, so that it counts once.  A plain
        delete has seen the plain values that it wins against (R5).

        :raises ValueDamaged: if the value cannot be decoded.
        """
        if value is None or not merges(value):
            content = Content(ValueKind.STRING, {} if value is None else {ONLY: value})
        else:
            content, packed = unpack_content(value)
            try:
                if history := _unpack_history(packed):
                    marks = dict(zip(content.items, history.marks, strict=True))
                    return cls(content.kind, content.items, marks, history)
            except (ValueError, msgspec.DecodeError):
                raise ValueDamaged("a value cannot be decoded") from None
        items, tag = content.items, make_tag(ts, PLAIN)
        history = History(seen={PLAIN: ts} if ts else {}, born=ts)
        if items:
            writer = writer_of_expiry(expires)
            history.lifetime = Lifetime(make_tag(ts, writer), expires)
            history.seen[writer] = ts
        state = cls(content.kind, items, dict.fromkeys(items, tag), history)
        state.measure()
        return state

    @classmethod
    def to_clear(cls, value: bytes | None, ts: int, expires: int) -> State:
        """
        Do what ``of`` does, for a caller that will ``clear`` the state.

        That keeps nothing of items with only a tag.  If a large value has no others,
        one item stands for them all, which saves most of the time.
        """
        if value is not None and len(value) > SMALL_BYTES_MAX and merges(value):
            with suppress(msgspec.DecodeError):
                history = _unpack_history(packed_history(value))
                if history and set(map(len, history.marks)) == {TAG_BYTES}:
                    marks = {ONLY: history.marks[0]}
                    return cls(kind_of(value), {ONLY: b""}, marks, history)
        return cls.of(value, ts, expires)

    def pack(self) -> bytes:
        """Return the value as it is stored."""
        self.history.marks = list(self.marks.values())
        return pack_content(self, self.history)

    @property
    def expires(self) -> int:
        """``Version.expires`` of the value."""
        return self.history.lifetime.expires if self.items else EMPTIED

    def measure(self) -> None:
        """Set the size anew."""
        items = self.items
        self.history.size = sum(map(len, items)) + sum(map(len, items.values()))

    def with_cells(self, names: Iterable[bytes]) -> list[bytes]:
        """Return those of these items that have more history than a tag."""
        marks, removed, leaving = self.marks, self.history.removed, self.history.leaving
        return [
            n
            for n in names
            if len(marks.get(n, b"")) > TAG_BYTES or n in removed or n in leaving
        ]

    def records(self) -> dict[bytes, bytes]:
        """Return what is stored of each item and each removed one, to compare it."""
        return self.marks | self.history.leaving | self.history.removed

    def cell(self, name: bytes) -> Cell:
        """Return a copy of a cell, which may be empty."""
        mark = self.marks.get(name)
        if mark is not None:
            is_tag = len(mark) == TAG_BYTES
            return Cell([mark + self.items[name]]) if is_tag else unpack_cell(mark)
        gone = self.history.removed.get(name) or self.history.leaving.get(name)
        if gone is None:
            return Cell()
        cell = unpack_cell(gone[STAMP_BYTES:])
        if stamp := int.from_bytes(gone[:STAMP_BYTES]):
            cell.remove(stamp)
        return cell

    def store(self, name: bytes, cell: Cell) -> None:
        """Replace a cell."""
        history = self.history
        history.removed.pop(name, None)
        history.leaving.pop(name, None)
        content, counts = cell.shown(self.kind)
        if self.kind.is_string and name == ONLY:
            self.kind = ValueKind.COUNTER if counts else ValueKind.STRING
        if content is None:
            self.drop(name)
            if cell.shares:
                history.removed[name] = bytes(STAMP_BYTES) + pack_cell(cell)
        elif cell.shares or len(cell.entries) > 1:
            self.show(name, content, pack_cell(cell))
        else:
            self.show(name, content, cell.entries[0][:TAG_BYTES])

    def show(self, name: bytes, content: bytes, mark: bytes) -> None:
        """Replace an item."""
        before = self.items.get(name)
        self.history.size += len(content) - (
            -len(name) if before is None else len(before)
        )
        self.items[name], self.marks[name] = content, mark

    def show_all(self, items: Items, tag: bytes) -> None:
        """Replace items, and give each the same tag."""
        old, marks, grown = self.items, self.marks, 0
        for name, content in items.items():
            grown += len(content) + (-len(old[name]) if name in old else len(name))
            old[name], marks[name] = content, tag
        self.history.size += grown

    def drop(self, name: bytes) -> None:
        """Remove an item without a trace, if it is there."""
        if self.marks.pop(name, None) is not None:
            self.history.size -= len(name) + len(self.items.pop(name))

    def remove(self, names: list[bytes], stamp: int) -> None:
        """Remove what this state has seen of some of its items."""
        if len(names) == len(self.items):
            self.clear(stamp)
            return
        history, when = self.history, stamp.to_bytes(STAMP_BYTES)
        for name in names:
            mark = self.marks.pop(name)
            history.size -= len(name) + len(self.items.pop(name))
            if len(mark) > TAG_BYTES:
                history.removed[name] = when + mark

    def clear(self, stamp: int) -> None:
        """Remove all that this state has seen."""
        when = stamp.to_bytes(STAMP_BYTES)
        self.history.removed.update(
            {n: when + mark for n, mark in self.marks.items() if len(mark) > TAG_BYTES}
        )
        self.items, self.marks, self.history.size = {}, {}, 0
