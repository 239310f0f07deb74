"""The operations that change a CRDT value, and the limits for its size (R33)."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from twisted_kvs.core.errors import TooLarge
from twisted_kvs.core.values import VALUE_BYTES_MAX

from .cells import PLAIN, Cell, make_tag
from .contents import ONLY, Content, Items, ValueKind, content_of
from .numbers import Number, minus, plus
from .ranking import Ranking
from .state import Lifetime, State

ITEMS_MAX = 10_000
"""Limit for the fields or members of one hash, set or sorted set.  A command that
changes all of them takes about 50 ms at this size."""
BYTES_MAX = 4 * 2**20
"""Limit for the names and contents of one hash, set or sorted set, whatever the
configured limit for values is.  The rest of the protocol's limit is left for merge
history, and for growth by merges."""
REMOVED_MAX = 50_000
"""Limit for the removed items whose increments a CRDT must still remember, because not
every member has confirmed their removal."""
_MOVES_MAX = 500
"""If more members of a sorted set change at once, sorting them all again is faster."""


class Draft:
    """A CRDT that is being changed; records the history that later merges need."""

    def __init__(
        self, state: State, tick: Callable[[], int], writer: bytes, wall_us: int
    ) -> None:
        """
        An expired value starts empty.

        :param tick: returns a new, higher stamp for each change.
        """
        self.state = state
        self.ranking: Ranking | None = None
        """The order of a sorted set, once a command has needed it."""
        self.changed = False
        self.only_renewed = True
        """Whether nothing but the time to live has changed."""
        self._tick, self._writer, self._wall_us = tick, writer, wall_us
        self._before = len(state.items), state.history.size
        self._counted = False
        if 0 < state.history.lifetime.expires <= wall_us:
            state.clear(max(wall_us, 1))

    def _stamp(self) -> int:
        self.changed = True
        stamp = self.state.history.seen[self._writer] = self._tick()
        return stamp

    def _change(self) -> int:
        """
        Return the timestamp for a change of items.  If the value is empty, it counts as
        created now, without a TTL.
        """
        self.only_renewed = False
        if not self.state.items:
            history = self.state.history
            history.born, history.lifetime = self._wall_us, Lifetime()
        return self._stamp()

    def new_tag(self) -> bytes:
        """Return the tag for a change that the caller makes to the state's items."""
        return make_tag(self._change(), self._writer)

    def _rerank(self, scores: Mapping[bytes, bytes | None]) -> None:
        """Update the order of a sorted set before its scores change; None removes."""
        if len(scores) > _MOVES_MAX or self.state.kind is not ValueKind.ZSET:
            self.ranking = None
        if self.ranking is not None:
            for name, score in scores.items():
                self.ranking.move(name, self.state.items.get(name), score)

    def put(self, items: Items, with_cells: list[bytes] | None = None) -> None:
        """
        Set fields or members.  Unchanged ones are written, too, so that they survive a
        concurrent removal (add wins).

        :param with_cells: what ``State.with_cells`` returns, if the caller has it.
        """
        state, stamp = self.state, self._change()
        tag = make_tag(stamp, self._writer)
        if with_cells is None:
            with_cells = state.with_cells(items)
        cells = list(map(state.cell, with_cells))
        self._rerank(items)
        state.show_all(items, tag)
        for name, cell in zip(with_cells, cells, strict=True):
            cell.remove(stamp)
            cell.entries = [tag + items[name]]
            state.store(name, cell)

    def count(self, name: bytes, target: Number) -> None:
        """
        Increment a numeric or absent item by the amount that makes it ``target``.
        Unlike an overwrite, this adds up with concurrent increments.
        """
        cell = self.state.cell(name)
        base = cell.base(self.state.kind)
        assert base is not None, "only numbers are counted"
        amount = minus(target, plus(base, cell.amount() or 0))
        self.add(name, amount, cell)

    def add(self, name: bytes, amount: Number, cell: Cell | None = None) -> None:
        """Increment a numeric or absent item; ``cell`` is its cell, if at hand."""
        cell = cell or self.state.cell(name)
        cell.add(amount, self._change(), self._writer)
        if self.ranking is not None:
            self._rerank({name: cell.shown(self.state.kind)[0]})
        self.state.store(name, cell)
        self._counted = True

    def remove(self, names: list[bytes]) -> None:
        """Remove fields or members; ``names`` must be distinct and present."""
        if names:
            self._rerank(dict.fromkeys(names))
            self.state.remove(names, self._change())

    def expire(self, expires: int) -> None:
        """Change when the value expires; 0: never."""
        tag = make_tag(self._stamp(), self._writer)
        self.state.history.lifetime = Lifetime(tag, expires)

    def replace(self, content: Content | None, expires: int) -> None:
        """Replace the value; None deletes.  The history stays, for later merges."""
        seen = self.state.history.seen
        if PLAIN in seen and make_tag(seen[PLAIN], PLAIN) in self.state.marks.get(
            ONLY, b""
        ):
            # A concurrent TTL change of this plain value may have a timestamp that is
            # one microsecond later (R31).
            seen[PLAIN] += 1
        self.state.clear(self._change())
        self.ranking = None
        if content is None:
            return
        is_counter = content.kind is ValueKind.COUNTER
        self.state.kind = ValueKind.STRING if is_counter else content.kind
        self.put(content.items)
        self.expire(expires)
        if is_counter:
            # Not as an increment: two imports at two nodes would count twice.
            cell = self.state.cell(ONLY)
            cell.add(0, self._stamp(), self._writer)
            self.state.store(ONLY, cell)

    def redo(self, write: tuple[bytes, int] | None, *, renewed: bool) -> None:
        """
        Apply an earlier write of the whole key that is not stored yet, as when SET
        precedes INCR in one transaction.

        :param write: the new value with its expiry time; None for a delete.
        :param renewed: whether that write has changed only the TTL.
        """
        if write is None:
            if self.state.items:
                self.replace(None, 0)
        elif renewed:
            self.expire(write[1])
        else:
            self.replace(content_of(write[0]), write[1])

    def check(self, bytes_max: int) -> None:
        """
        Raise ``TooLarge`` if a collection has grown beyond a limit.

        A collection that a merge has made larger than the limit can still be changed.
        """
        items, history = self.state.items, self.state.history
        if self.state.kind.is_string:
            return
        is_sequence = self.state.kind.is_sequence
        if len(items) > max(ITEMS_MAX, self._before[0]):
            what = "inserted elements" if is_sequence else "fields or members"
            raise TooLarge(
                f"the value would have {len(items)} {what}; the limit is {ITEMS_MAX}"
            )
        limit = BYTES_MAX if is_sequence else min(bytes_max, BYTES_MAX)
        if history.size > max(limit, self._before[1]):
            raise TooLarge(
                f"the value would have {history.size} bytes; the limit is {limit}"
            )
        self.state.forget_removed(self._writer)
        if self._counted and len(history.removed) + len(history.leaving) > REMOVED_MAX:
            raise TooLarge(
                f"the value remembers more than {REMOVED_MAX} removed counts, because "
                "a member of the cluster has not confirmed their removal"
            )

    def close(self) -> bytes:
        """
        Return the stored form; raise ``TooLarge`` if, with its history, it exceeds the
        protocol's limit.
        """
        self.state.forget_removed(self._writer)
        value = self.state.pack()
        if len(value) > VALUE_BYTES_MAX:
            raise TooLarge(
                f"the value would have {len(value)} bytes with its history; the limit "
                f"is {VALUE_BYTES_MAX}"
            )
        return value
