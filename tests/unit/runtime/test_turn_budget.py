"""All work of commands shares one budget in a turn of the reactor."""

from __future__ import annotations

from twisted.internet.defer import ensureDeferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.runtime.turn_budget import PAUSE_MAX_S, TURN_BUDGET_S, TurnBudget


class TurnBudgetTests(SynchronousTestCase):
    """The budget alone, on a virtual clock."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.turn = TurnBudget(self.clock)

    def test_work_waits_for_the_next_turn(self) -> None:
        """Work goes on within the budget, and in the next turn after it."""
        for _ in range(2):
            self.successResultOf(ensureDeferred(self.turn.wait_for_time()))
            self.clock.rightNow += TURN_BUDGET_S / 2
            self.successResultOf(ensureDeferred(self.turn.wait_for_time()))
            self.clock.rightNow += TURN_BUDGET_S
            waiting = ensureDeferred(self.turn.wait_for_time())
            self.assertNoResult(waiting)
            self.clock.advance(0)
            self.successResultOf(waiting)

    def test_long_pieces_take_a_turn_each(self) -> None:
        """They run in their order, and no new work begins in the rest between two."""
        done: list[int] = []

        async def work(number: int) -> None:
            await self.turn.wait_for_time()
            self.clock.rightNow += 10 * TURN_BUDGET_S
            done.append(number)

        for number in range(3):
            ensureDeferred(work(number))
        for count in (1, 2, 3):
            self.clock.advance(0)
            self.assertEqual(done, [*range(count)])
            self.assertFalse(self.turn.has_time())
            self.clock.advance(PAUSE_MAX_S)
