"""
Detect a damaged database while the node runs.

The start checks the whole database only if it is small.  Damage that this check misses,
or that happens later, shows when a damaged page is read.  The request fails then, and
the node must stop.  A damaged value concerns only its key.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import update_wrapper
from pathlib import Path
from typing import Concatenate, ParamSpec, Protocol, TypeVar

import apsw
from twisted.logger import Logger

from twisted_kvs.core.causality import Dot
from twisted_kvs.storage.faults import is_damage

P = ParamSpec("P")
T = TypeVar("T")

DAMAGED_VALUES_MAX = 1000


class DatabaseReader(Protocol):
    """The interface that the decorator ``reads`` needs of a store or snapshot."""

    def cannot_read(self, error: apsw.Error) -> None:
        """React to a read that has found the database damaged: the node must stop."""


R = TypeVar("R", bound=DatabaseReader)


def reads(method: Callable[Concatenate[R, P], T]) -> Callable[Concatenate[R, P], T]:
    """
    Decorate a method that reads SQLite: on damage, call ``cannot_read``; re-raise.
    """

    def read(self: R, /, *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return method(self, *args, **kwargs)
        except apsw.Error as error:
            if is_damage(error):
                self.cannot_read(error)
            raise

    update_wrapper(read, method)
    return read


class DamagedValues:
    """Logs each damaged value once, when it is first read."""

    _log = Logger()

    def __init__(self, database: Path) -> None:
        self._database = database
        self._dots: set[Dot] = set()

    def __len__(self) -> int:
        """Return how many damaged values were found, at most ``DAMAGED_VALUES_MAX``."""
        return len(self._dots)

    def note(self, dot: Dot) -> None:
        if dot not in self._dots and len(self._dots) < DAMAGED_VALUES_MAX:
            self._dots.add(dot)
            self._log.error(
                "{database}: the value of write {actor}:{counter} is damaged; this "
                "node asks other replicas for it. Check the disk, and see 'A value is "
                "damaged' under Troubleshooting",
                database=self._database,
                actor=dot[0],
                counter=dot[1],
            )
