"""A long bulk load sorts its lines, and still knows where a client must resume."""

from __future__ import annotations

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.messages.requests import Write
from twisted_kvs.web.bulk.window import PAUSE_S, WINDOW_BYTES_MAX, LoadLine, LoadWindow

KEYS = [f"{number:04}" for number in range(2000)]


def window_of(keys: list[str], earlier_lines: int = 10**6) -> LoadWindow:
    """Return a window with a line for each key, numbered from 0."""
    window = LoadWindow(earlier_lines)
    for number, key in enumerate(keys):
        window.add(LoadLine(number, 20, Write(key, b"1"), (), None, False), 0.0)
    return window


class LoadWindowTests(SynchronousTestCase):
    """Windows of small lines."""

    def test_scattered(self) -> None:
        """Each batch names the first line that is not written before it."""
        keys, written = Random(0).sample(KEYS, len(KEYS)), list[str]()
        for batch in window_of(keys).batches():
            self.assertLessEqual(set(keys[: batch.first_line]), set(written))
            self.assertNotIn(keys[batch.first_line], written)
            written += batch.writes
        self.assertEqual(written, [keys[0], *sorted(keys[1:-1]), keys[-1]])

    def test_limits(self) -> None:
        """A key's second line begins a new window; a short load has small ones."""
        self.assertTrue(window_of(KEYS).accepts("new", 20))
        self.assertFalse(window_of(KEYS).accepts(KEYS[0], 20))
        self.assertFalse(window_of(KEYS).accepts("new", WINDOW_BYTES_MAX))
        self.assertFalse(window_of(KEYS[:500], 7000).accepts("new", 20))

    def test_trickle(self) -> None:
        """The lines of a slow client are written soon, even if it never pauses."""
        self.assertEqual(window_of(KEYS[:10]).wait_s(0.1), 0)
        self.assertEqual(window_of(KEYS).wait_s(0.1), PAUSE_S)
