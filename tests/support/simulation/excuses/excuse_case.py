"""A simulated cluster in which a test breaks a rule, for a checker to notice."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.simulation.violation import Violation


class ExcuseCase(ClusterCase):
    """Breaks a rule in running nodes."""

    @contextmanager
    def caught(self, checker: str, words: str) -> Iterator[None]:
        """Expect a violation in this block, or shortly after it."""
        with self.assertRaises(Violation) as raised:
            yield
            self.cluster.advance(5)
        self.assertEqual(raised.exception.checker, checker)
        self.assertIn(words, str(raised.exception))
