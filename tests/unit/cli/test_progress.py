"""The line that shows how far an export or an import is."""

from __future__ import annotations

from contextlib import closing, redirect_stderr
from io import BytesIO, TextIOWrapper

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.cli.progress import Progress

PIECE = b"line\n" * 100_000


def shown(pieces: int, *, total: int = 0, is_shown: bool = True) -> list[str]:
    """Return each state of the line, if a piece takes 0.6 s and the third one warns."""
    errors, now = BytesIO(), 0.0
    stream = TextIOWrapper(errors, write_through=True)
    progress = Progress("importing", is_shown=is_shown, now=lambda: now)
    with redirect_stderr(stream), closing(progress):
        for number, piece in enumerate(progress.counted([PIECE] * pieces, total), 1):
            assert piece == PIECE
            now += 0.6
            if number == 3:
                progress.warn("left out")
    return errors.getvalue().decode().split("\r\x1b[K")


class ProgressTests(SynchronousTestCase):
    """The progress line never gets in the way of other output."""

    def test_long(self) -> None:
        """The line is erased for a warning, and at the end."""
        self.assertEqual(
            shown(3, total=300_000),
            [
                "",
                "importing: 200,000 lines of 300,000 (66 %), 1.0 MiB",
                "kvs: left out\n",
                "importing: 300,000 lines of 300,000 (100 %), 1.4 MiB",
                "",
            ],
        )
        self.assertIn("importing: 200,000 lines, 1.0 MiB", shown(2))

    def test_short(self) -> None:
        """A command that ends within a second shows nothing."""
        self.assertEqual(shown(1), [""])

    def test_no_terminal(self) -> None:
        """A log gets only the warnings."""
        self.assertEqual(shown(9, is_shown=False), ["kvs: left out\n"])
