"""Lets long work of Redis clients take turns with everything else."""

from __future__ import annotations

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

SLICE_S = 0.02
"""How long such work may run in one turn of the reactor."""


class TimeSlice:
    """One slice of each turn of the reactor, for all who share it."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._until: float | None = None

    async def keep(self) -> None:
        """Wait for the next turn if the slice is used up; call it between steps."""
        now = self._clock.seconds()
        if self._until is None:
            self._until = now + SLICE_S
            self._clock.callLater(0, self._over)
        elif now > self._until:
            await self.rest()

    async def rest(self) -> None:
        """Wait for the next turn."""
        await deferLater(self._clock, 0)

    def _over(self) -> None:
        self._until = None
