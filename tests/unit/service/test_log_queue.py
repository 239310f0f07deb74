"""A log that blocks or fails costs lines, which are counted, and never a wait."""

from __future__ import annotations

from collections.abc import Sequence
from threading import Event, Semaphore, Thread, current_thread

from twisted.logger import Logger, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.service.log import queue as log_queue
from twisted_kvs.service.log.queue import ERRORS_KEPT_MAX, Line, LogQueue, LogTarget

PATIENCE_S = 30.0


class QueueTests(SynchronousTestCase):
    """The queue has room for ten lines of four characters."""

    def setUp(self) -> None:
        self.patch(log_queue, "QUEUE_CHARS_MAX", 40)
        self.patch(log_queue, "LAST_CHARS", 8)
        self.limit_finish(PATIENCE_S, PATIENCE_S)
        self.written: list[str] = []
        self.entered, self.moves, self.fails = Semaphore(0), Event(), False
        self.addCleanup(self.moves.set)
        self.queue = LogQueue()
        self.queue.open(LogTarget(formatEvent, self.write))
        self.log = Logger(observer=self.queue)

    def limit_finish(self, usual_s: float, error_s: float) -> None:
        self.patch(log_queue, "FINISH_S", usual_s)
        self.patch(log_queue, "FINISH_ERROR_S", error_s)

    def write(self, lines: Sequence[Line]) -> None:
        self.entered.release()
        self.moves.wait(PATIENCE_S)
        if self.fails:
            raise OSError("no space left on device")
        self.written += [line.text.partition(",")[0] for line in lines]

    def block(self) -> None:
        """Let the thread hang in the write of a first line."""
        self.queue.start()
        self.log.info("first")
        self.assertTrue(self.entered.acquire(timeout=PATIENCE_S))

    def say(self, count: int) -> list[str]:
        lines = [f"{n:04}" for n in range(count)]
        for line in lines:
            self.log.info(line)
        return lines

    def read(self) -> list[str]:
        self.limit_finish(PATIENCE_S, PATIENCE_S)
        self.moves.set()
        self.queue.finish()
        return self.written

    def test_a_short_block(self) -> None:
        """Lines that fit into the queue arrive later, in their order."""
        self.block()
        lines = self.say(10)
        self.assertEqual(self.read(), ["first", *lines])
        self.assertEqual(self.queue.dropped, 0)

    def test_a_long_block(self) -> None:
        """The oldest lines are dropped, and one notice says how many."""
        self.block()
        lines = self.say(100)
        self.assertEqual(self.queue.dropped, 90)
        self.read()
        self.log.info("next")
        notice = "90 log lines were dropped"
        self.assertEqual(self.written, ["first", notice, *lines[90:], "next"])

    def test_errors_outlast_a_flood(self) -> None:
        """The latest errors are kept, but not any number of them."""
        self.block()
        errors = [f"e{n:03}" for n in range(ERRORS_KEPT_MAX + 5)]
        for error in errors:
            self.log.critical(error)
        lines = self.say(100)
        notice = "95 log lines were dropped"
        self.assertEqual(self.read(), ["first", notice, *errors[5:], *lines[90:]])

    def test_a_line_longer_than_the_queue(self) -> None:
        """Such a line is written whole."""
        self.log.info("x" * 100)
        self.assertEqual(self.read(), ["x" * 100])

    def test_a_log_that_fails(self) -> None:
        """
        Lost lines are counted, and their number is logged when the log works again.
        """
        self.fails = True
        self.say(3)
        self.read()
        self.say(2)
        self.fails = False
        self.log.info("next")
        self.assertEqual(self.written, ["5 log lines were dropped", "next"])

    def test_the_end_of_a_process(self) -> None:
        """
        A process does not wait for a blocked log for ever.  Errors and the last lines
        are kept before others.
        """
        self.limit_finish(0.01, 0.02)
        self.block()
        self.log.critical("why")
        lines = self.say(9)
        self.queue.finish()
        self.assertEqual(self.written, [])
        notice = "7 log lines were dropped"
        self.assertEqual(self.read(), ["first", notice, "why", *lines[7:]])

    def test_no_thread_before_the_fork(self) -> None:
        """Lines wait for the start, because a daemon would lose the thread."""
        self.say(1)
        self.assertIsNone(self.queue._thread)
        self.assertEqual(self.read(), ["0000"])

    def test_no_thread_at_the_exit(self) -> None:
        """A daemon that fails early still says why, though Python starts no thread."""

        def refuse(_: object) -> None:
            raise RuntimeError("can't create new thread at interpreter shutdown")

        self.patch(Thread, "start", refuse)
        self.log.error("why")
        self.assertEqual(self.read(), ["why"])

    def test_reopening_a_blocked_file(self) -> None:
        """The thread does it, once for any number of signals."""
        threads: list[str] = []

        def reopen() -> None:
            threads.append(current_thread().name)
            raise OSError("no such directory")

        self.block()
        self.queue.call(reopen)
        self.queue.call(reopen)
        self.say(1)
        self.assertEqual(self.read(), ["first", "0000"])
        self.assertEqual(threads, ["log"])
