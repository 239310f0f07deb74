"""
Detect a damaged database while the node runs.

The start checks the whole database only if it is small.  Damage that this misses, or
that happens later, shows when a damaged page is read.  The request fails then, and the
node must stop.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import update_wrapper
from typing import Concatenate, ParamSpec, Protocol, TypeVar

import apsw

from twisted_kvs.storage.faults import is_damage

P = ParamSpec("P")
T = TypeVar("T")


class DatabaseReader(Protocol):
    """What the decorator ``reads`` needs of a store or snapshot."""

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
