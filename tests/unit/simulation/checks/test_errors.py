"""An unhandled error is a violation of the history that has caused it."""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator

from twisted.internet.defer import Deferred, fail
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.simulation.checks.errors import no_failures
from twisted_kvs.simulation.violation import Violation


def _fail_in_a_cycle() -> None:
    cycle: list[object] = [fail(ZeroDivisionError())]
    cycle.append(cycle)


class ErrorTests(SynchronousTestCase):
    """The block of ``no_failures`` stands for a history."""

    def assert_found(self, history: Callable[[], object]) -> None:
        with self.assertRaises(Violation) as caught, no_failures():
            history()
        self.assertEqual(caught.exception.checker, "errors")
        self.assertIn("ZeroDivisionError", str(caught.exception))
        self.flushLoggedErrors(ZeroDivisionError)

    def test_logged_by_twisted(self) -> None:
        """The namespace does not matter."""
        log = Logger("twisted.internet.task")
        self.assert_found(lambda: log.failure("failed", Failure(ZeroDivisionError())))

    def test_a_deferred_that_is_freed(self) -> None:
        """Twisted logs its failure at once."""
        self.assert_found(lambda: fail(ZeroDivisionError()))

    def test_a_deferred_that_stays(self) -> None:
        """
        The failure of a Deferred that is still referenced is found without a garbage
        collection, and reported only once.
        """
        kept: list[Deferred[object]] = []
        self.assert_found(lambda: kept.append(fail(ZeroDivisionError())))
        self.assert_found(_fail_in_a_cycle)
        kept.clear()
        gc.collect()
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_a_finalizer(self) -> None:
        """Python would only print its exception."""

        def history() -> Iterator[None]:
            try:
                yield
            finally:
                raise ZeroDivisionError

        self.assert_found(lambda: next(history()))

    def test_errors_of_others(self) -> None:
        """Neither an earlier failure counts, nor one that is handled late."""
        _fail_in_a_cycle()
        earlier = fail(ZeroDivisionError())
        with no_failures():
            self.failureResultOf(fail(ValueError()), ValueError)
        self.failureResultOf(earlier)
        gc.collect()
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
