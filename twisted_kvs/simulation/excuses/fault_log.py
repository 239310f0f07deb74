"""The past faults of a history, for checkers that judge at its end."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Container
from itertools import chain

from twisted_kvs.core.causality import Name

from .events import TAKEOVER_S, Cause, Timeline

PERIOD_S = 0.05
"""The resolution of the log."""


class FaultLog:
    """The active causes of each period; a ``Timeline`` keeps only the latest."""

    def __init__(self, timeline: Timeline) -> None:
        self._timeline = timeline
        self._ends = [0.0]
        self._causes: list[list[tuple[Cause, Name | None]]] = [[]]

    def on_time_step(self) -> None:
        """
        Log the period that has just ended, if any; call this after every time step.
        """
        if (now := self._timeline.now) >= self._ends[-1] + PERIOD_S:
            self._causes.append(self._timeline.all_since(self._ends[-1]))
            self._ends.append(now)

    def find(
        self,
        causes: Container[Cause],
        start: float,
        end: float,
        node: Name | None = None,
    ) -> Cause | None:
        """
        Return one of ``causes`` that was active between two times, or None.

        :param node: count only causes that have affected this node; None: any node.
        """
        first, last = bisect_left(self._ends, start), bisect_left(self._ends, end)
        for period in self._causes[first : last + 1]:
            for cause, name in period:
                if cause in causes and (node is None or name in (None, node)):
                    return cause
        return None

    def find_for(
        self,
        clients: Collection[Name],
        causes: Container[Cause],
        start: float,
        end: float,
    ) -> Cause | None:
        """Like ``find``, but None unless a fault hit these nodes or their primary."""
        first = bisect_left(self._ends, min(start, end - TAKEOVER_S))
        faults = chain(*self._causes[first : bisect_left(self._ends, end) + 1])
        is_spared = self._timeline.are_unaffected(clients, faults)
        return None if is_spared else self.find(causes, start, end)

    def after(
        self,
        causes: Container[Cause],
        start: float,
        seconds: float,
        nodes: Container[Name | None] | None = None,
    ) -> float:
        """
        Return the first time at which ``seconds`` have passed without any of
        ``causes``, counting from ``start``.

        :param nodes: count only causes that have affected one of these; None: any node.
        """
        for at in range(bisect_left(self._ends, start), len(self._ends)):
            if at and self._ends[at - 1] >= start + seconds:
                break
            names = [name for cause, name in self._causes[at] if cause in causes]
            if any(nodes is None or name is None or name in nodes for name in names):
                start = self._ends[at]
        return start + seconds

    def end_of(
        self, causes: Container[Cause], start: float, end: float, node: Name | None
    ) -> float:
        """
        Return the end of the last of ``causes`` that affected a node between two times;
        0 if none did.
        """
        ends = self._ends
        for at in reversed(ends[bisect_left(ends, start) : bisect_left(ends, end) + 1]):
            if self.find(causes, at, at, node):
                return self.after(causes, at, PERIOD_S, [node]) - PERIOD_S
        return 0.0
