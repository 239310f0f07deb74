"""
How far a mirror has come with the copy of a large value, and whether the parts so far
come from one state of that value.  ``large_values.py`` makes the calls.
"""

from __future__ import annotations

from typing import NamedTuple

from twisted_kvs.links.calls.mirrors import Change, Part


class Copy(NamedTuple):
    """The parts that the target has under the hidden name."""

    change: Change
    began: float
    snapshot: str = ""
    """The id of the snapshot that the source is asked to read from, if any."""
    cursor: str = "0"
    offset: int = 0
    size: int = 0
    etags: frozenset[str] = frozenset()
    """The ETags that the value had when its parts were read."""
    shapes: frozenset[str] = frozenset()

    def after(self, part: Part) -> Copy:
        return self._replace(
            cursor=part.cursor,
            offset=part.offset,
            size=self.size + sum(len(change.write) for change in part.changes),
            etags=self.etags | {part.etag},
            shapes=self.shapes | {part.shape},
        )

    @property
    def is_complete(self) -> bool:
        return bool(self.etags) and self.cursor == "0"

    @property
    def is_mixed(self) -> bool:
        """Whether the value has changed during the copy."""
        return len(self.etags) > 1 or "" in self.etags

    @property
    def is_of_snapshot(self) -> bool:
        """Whether the source has taken the snapshot, and all parts come from it."""
        has_id = any(one.startswith(self.snapshot) for one in self.etags)
        return bool(self.snapshot) and has_id and not self.is_mixed

    @property
    def shape(self) -> str:
        """The shape that the value has kept during the copy; else empty."""
        return min(self.shapes) if len(self.shapes) == 1 else ""
