"""The benchmark's count of blocks equals a count of each instruction."""

from __future__ import annotations

import contextlib
import dis
import threading
from collections.abc import Callable, Generator, Iterator
from types import CodeType

from twisted.trial.unittest import SynchronousTestCase

from bench.bytecodes.counter import MONITORING, TOOL, UNCOUNTED, Counter


def _branches() -> object:
    found: list[object] = []
    for number in range(50):
        if number % 3 == 0 or 10 < number < 20:
            continue
        while number > 40:
            number -= 4
        match number, str(number):
            case 7, _:
                found.append({digit: -1 for digit in "123" if digit != "2"})
            case _, "25":
                found.append(None if found else 0)
    return found


def _generators() -> object:
    def squares() -> Iterator[int]:
        yield from (number * number for number in range(20))
        yield 0

    return sum(squares()), any(square > 50 for square in squares())


def _coroutines() -> object:
    class Pause:
        def __await__(self) -> Generator[None, None, int]:
            yield
            return 1

    async def total() -> int:
        return sum([await Pause() for _ in range(5)])

    return list(total().__await__())


def _handlers() -> object:
    @contextlib.contextmanager
    def entered() -> Iterator[None]:
        try:
            yield
        finally:
            ended.append(True)

    ended: list[bool] = []
    for number in range(10):
        try:
            with entered():
                if number % 2:
                    raise KeyError(number)
        except ValueError:
            return None
        except KeyError:
            ended.append(False)
    return ended


def _is_here(file: str) -> bool:
    return file == __file__


def by_blocks(work: Callable[[], object]) -> dict[str, tuple[float, float]]:
    """Return the bytecodes and calls of each function that ``work`` runs here."""
    counter = Counter(_is_here)
    counter.start()
    try:
        work()
    finally:
        counts = counter.stop()
    return {
        one.function: (one.bytecodes, one.calls)
        for one in counts
        if one.function != "by_blocks"
    }


def one_by_one(work: Callable[[], object]) -> dict[str, int]:
    """Return the same bytecodes, from an event for each instruction."""
    events: list[tuple[CodeType, int]] = []
    MONITORING.use_tool_id(TOOL, "test")
    instruction = MONITORING.events.INSTRUCTION
    MONITORING.register_callback(TOOL, instruction, lambda *one: events.append(one))
    MONITORING.restart_events()
    MONITORING.set_events(TOOL, instruction)
    try:
        work()
    finally:
        MONITORING.set_events(TOOL, 0)
        MONITORING.free_tool_id(TOOL)
    counts: dict[str, int] = {}
    for code, offset in events:
        if _is_here(code.co_filename) and code.co_qualname != "one_by_one":
            names = {one.offset: one.opname for one in dis.get_instructions(code)}
            is_counted = names[offset] not in UNCOUNTED
            counts[code.co_qualname] = counts.get(code.co_qualname, 0) + is_counted
    return counts


class CounterTests(SynchronousTestCase):
    """Each function gets the bytecodes that it has executed."""

    skip = None if MONITORING else "needs sys.monitoring"

    def assert_exact(self, work: Callable[[], object]) -> None:
        wanted = one_by_one(work)
        self.assertGreater(sum(wanted.values()), 100)
        found = {name: count for name, (count, _) in by_blocks(work).items()}
        self.assertEqual(found, wanted)

    def test_branches_and_loops(self) -> None:
        self.assert_exact(_branches)

    def test_generators(self) -> None:
        self.assert_exact(_generators)

    def test_coroutines(self) -> None:
        self.assert_exact(_coroutines)

    def test_exception_handlers(self) -> None:
        self.assert_exact(_handlers)

    def test_the_block_of_a_failing_instruction_counts_whole(self) -> None:
        def first(items: list[int]) -> int:
            return items[0] + 1

        def fail() -> None:
            with contextlib.suppress(IndexError):
                first([])

        name = first.__qualname__
        self.assertEqual(by_blocks(fail)[name][0], one_by_one(lambda: first([1]))[name])

    def test_other_threads_and_each_call_count(self) -> None:
        def twice() -> None:
            _branches()
            thread = threading.Thread(target=_branches)
            thread.start()
            thread.join()

        once = one_by_one(_branches)["_branches"]
        self.assertEqual(by_blocks(twice)["_branches"], (2 * once, 2))
