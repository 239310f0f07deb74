"""
The long values that one step (a command, transaction or script) loads.

A transaction of a few kilobytes can name gigabytes of values.  So each load is charged
to the step's meter, and the step keeps only the values that it has loaded last.  A step
that needs more becomes a long one, which pauses between its loads.

Rules: R52, long steps; R64, bounded transactions.
"""

from __future__ import annotations

from msgspec import Struct

from twisted_kvs.commands.meter import BYTE_US, Meter, RunLong
from twisted_kvs.commands.node_state.step_context import StateReader
from twisted_kvs.core import unread
from twisted_kvs.core.causality import Dot
from twisted_kvs.core.crdt.contents import Items
from twisted_kvs.core.versions import Antichain, Outline, Outlines, Version

_DECODED_MAX = 1000


class StepValues(Struct, gc=False):
    """Loads values for a step, and keeps the last ones."""

    _state: StateReader
    meter: Meter
    _kept: dict[Dot, Version] = {}
    _kept_bytes: int = 0
    decoded: dict[str, Items] = {}
    """The items of the unchanged CRDTs that were read last, by key."""

    def load(self, outline: Outline) -> Version:
        """
        Return a version with its value.

        :raises RunLong: if the step has loaded too much for one turn of the reactor.
        """
        if isinstance(outline, Version):
            return outline
        if (version := self._kept.get(outline.dot)) is None:
            if self._kept and self._kept_bytes >= unread.LOADED_BYTES_MAX:
                self._kept, self._kept_bytes, self.decoded = {}, 0, {}
                if self.meter.may_be_long:
                    raise RunLong
            self.meter.charge(BYTE_US * outline.length)
            version = self._kept[outline.dot] = self._state.load(outline)
            self._kept_bytes += outline.length
        return version

    def whole(self, siblings: Outlines) -> Antichain:
        """Return siblings with their values."""
        return tuple(map(self.load, siblings))

    def of(self, key: str) -> Antichain:
        """Look up a row or a page, and return its siblings with their values."""
        return tuple(map(self.load, self._state.siblings(key)))

    def remains(self, siblings: Outlines) -> Antichain:
        """Return what an overwrite or a delete needs of siblings."""
        return self._state.values.remains(siblings, self.load)

    def keep_decoded(self, key: str, items: Items) -> None:
        if len(self.decoded) >= _DECODED_MAX:
            self.decoded.clear()
        self.decoded[key] = items
