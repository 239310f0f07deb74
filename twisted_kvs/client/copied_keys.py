"""
Lets a continuous copy outlast a reset of the change feed.

``kvs watch --all | kvs import -`` copies ``a`` and ``b``.  Then the source gets
``FLUSHDB`` and ``SET b 2``.  Its feed says ``reset``, and lists ``b``.  The import
cannot discard its copy, because the target may have other keys, too.  So the follower
remembers the names that it has passed on, and says instead that ``a`` is deleted.

``backup.follow`` uses this; ``client/test_copied_keys.py`` plays the case.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeAlias

NAMES_MAX = 1_000_000
"""Limit for the remembered names, which take about 200 MB.  A follower of more keys
passes resets on."""
Name: TypeAlias = tuple[int, str]
"""The database and the name of a key."""


class CopiedKeys:
    """The names of the keys that the reader of a follower has."""

    def __init__(self) -> None:
        self._names: set[Name] | None = None
        """None while they are not known."""
        self._unlisted: set[Name] = set()
        """The names that the feed has not listed again since a hidden reset."""

    @property
    def owes_deletes(self) -> bool:
        """Whether a reader that resumed at the feed's checkpoint would miss deletes."""
        return bool(self._unlisted)

    def hide_reset(self, *, is_stale: bool) -> bool:
        """
        Note a reset; return whether deletes will take its place.

        :param is_stale: whether the source lacks writes.  It may have lost its data,
            and the copy must not lose them, too.
        """
        known, self._names = None if is_stale else self._names, set()
        self._unlisted = set() if known is None else self._unlisted | known
        return known is not None

    def note(self, has_value: Mapping[Name, bool], *, is_live: bool) -> list[Name]:
        """Note the keys of a batch; return the keys to delete after it."""
        self._unlisted.difference_update(has_value)
        if self._names is not None:
            self._names.difference_update(has_value)
            self._names.update([name for name in has_value if has_value[name]])
            if len(self._names) > NAMES_MAX:
                self._names = None
        if not is_live:
            return []
        deleted, self._unlisted = sorted(self._unlisted), set()
        return deleted
