"""
Shows how far a long export or import is, in one line on a terminal.

Invariant: if standard error is no terminal, it gets only whole lines.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import click

from twisted_kvs.runtime import clock

from .terminal import echo

FIRST_S = 1.0
"""The delay before progress is shown, so that a quick command shows none."""
EVERY_S = 0.25
LOG_EVERY_S = 10.0
_ERASE = "\r\x1b[K"


class Progress:
    """The progress line of an export or import on a terminal; ``close`` erases it."""

    def __init__(
        self, verb: str, *, is_shown: bool, now: Callable[[], float] = clock.seconds
    ) -> None:
        self._verb = verb
        self._is_shown = is_shown
        self._now = now
        self._is_drawn = False
        self._next_at = now() + (FIRST_S if is_shown else LOG_EVERY_S)

    def counted(self, pieces: Iterable[bytes], total: int = 0) -> Iterator[bytes]:
        """
        Pass chunks through unchanged, and show how many lines and bytes have passed.

        :param total: how many lines the chunks have; 0 if that is unknown.
        """
        next_at, lines, size = self._now() + FIRST_S, 0, 0
        for piece in pieces:
            yield piece
            if not self._is_shown:
                continue
            lines, size = lines + piece.count(b"\n"), size + len(piece)
            if self._now() >= next_at:
                next_at = self._now() + EVERY_S
                of_total = f" of {total:,} ({100 * lines // total} %)" if total else ""
                done = f"{lines:,} lines{of_total}, {size / 2**20:.1f} MiB"
                self._draw(f"{self._verb}: {done}")

    def show(self, state: str) -> None:
        """
        Show the state of work without a known end; without a terminal, log it every
        ``LOG_EVERY_S``.
        """
        now = self._now()
        if now >= self._next_at:
            self._next_at = now + (EVERY_S if self._is_shown else LOG_EVERY_S)
            if self._is_shown:
                self._draw(f"{self._verb}: {state}")
            else:
                self.warn(f"{self._verb}: {state}")

    def warn(self, message: str) -> None:
        """Print a warning on a line of its own."""
        self.close()
        echo(f"kvs: {message}", err=True)

    def close(self) -> None:
        if self._is_drawn:
            self._draw("")

    def _draw(self, line: str) -> None:
        click.echo(_ERASE + line, nl=False, err=True, color=True)
        self._is_drawn = bool(line)
