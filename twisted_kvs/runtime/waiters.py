"""Lets any number of callers wait for the same event."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

from twisted.internet.defer import Deferred

_T = TypeVar("_T")


class Waiters(Generic[_T]):
    """The callers that wait for an event; each has a Deferred of its own."""

    def __init__(self) -> None:
        self._waiting: list[Deferred[_T]] = []

    def wait(self, cancel: Callable[[object], None] | None = None) -> Deferred[_T]:
        """
        Return a Deferred that fires at the next ``wake``; it may be cancelled.

        :param cancel: the canceller of the Deferred.
        """
        self._waiting.append(Deferred(cancel))
        return self._waiting[-1]

    def wake(self, result: _T) -> None:
        """
        Fire the Deferred of each waiting caller with ``result``, the oldest first.

        A caller that begins to wait meanwhile is left for the next ``wake``.
        """
        waiting, self._waiting = self._waiting, []
        for deferred in waiting:
            if not deferred.called:
                deferred.callback(result)
