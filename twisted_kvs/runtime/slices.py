"""
Runs long work in slices of about 5 ms, between which the reactor has its turns.

A command on a large collection would otherwise block all other clients and peers until
it ends.  The work runs in a greenlet, so it is ordinary code that may pause at any
depth; with coroutines, every caller of ``pause`` would have to be one.

Rule: R52, long steps.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar, cast

from greenlet import getcurrent, greenlet
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from .turn_budget import TurnBudget

_T = TypeVar("_T")
SLICE_S, REST_S = 0.005, 0.0
"""The length of a slice, and the shortest pause before the next slice."""
WAIT_S = 0.002
"""The pause between two checks, while the work waits for something."""
LOOK_US = 200
"""``pause`` reads the clock only after this many microseconds of estimated work."""


class Slices:
    """The slices of one piece of work."""

    def __init__(self, clock: IReactorTime, turn: TurnBudget) -> None:
        self._clock, self._turn = clock, turn
        self._began_at, self._unchecked_us = clock.seconds(), 0.0
        self.worked_s = 0.0
        """The length of all slices so far."""

    def may_go_on(self) -> bool:
        """Return whether the next slice may begin; an exception ends the work."""
        return True

    async def run(self, work: Callable[[], _T]) -> _T:
        """Return the result of a function that calls ``pause`` often."""
        task = greenlet(work)
        pause_or_result = task.switch()
        while not task.dead:
            await self._next_turn(pause_or_result)
            pause_or_result = task.switch()
        return cast(_T, pause_or_result)

    def pause(self, work_us: float) -> None:
        """
        End the slice if the next piece of work would exceed it; only inside ``run``.
        """
        self._unchecked_us += work_us
        if self._unchecked_us >= LOOK_US:
            self._unchecked_us = 0.0
            if self._clock.seconds() + work_us / 1e6 >= self._began_at + SLICE_S:
                self.end_slice(REST_S)

    def end_slice(self, seconds: float = WAIT_S) -> None:
        """End the slice, and pause for ``seconds``; only inside ``run``."""
        reactor = getcurrent().parent
        assert reactor is not None
        reactor.switch(seconds)
        while not self.may_go_on():
            reactor.switch(WAIT_S)

    async def wait_for_time(self) -> None:
        """End the slice if its time is used up; only outside ``run``."""
        if self._clock.seconds() >= self._began_at + SLICE_S:
            await self.wait(REST_S)

    async def wait(self, seconds: float = WAIT_S) -> None:
        """End the slice, and pause for ``seconds``; only outside ``run``."""
        await self._next_turn(seconds)
        while not self.may_go_on():
            await self._next_turn(WAIT_S)

    async def _next_turn(self, seconds: float) -> None:
        self.worked_s += min(self._clock.seconds() - self._began_at, 10 * SLICE_S)
        await deferLater(self._clock, seconds)
        await self._turn.wait_for_time()
        self._began_at = self._clock.seconds()
