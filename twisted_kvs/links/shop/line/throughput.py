"""
Estimates the window of a line: the bytes that one direction carries in a few seconds.

``Line`` reports each request and answer here, and sends nothing longer than the window.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted_kvs.links.calls.pieces import WINDOW_S

WINDOW_BYTES_MIN = 2048
"""The slowest line carries this in a second.  Less would be mostly headers."""
FIRST_BYTES, UNPROVEN_BYTES_MAX = 16 * 1024, 64 * 1024
"""The first window, and how far quick short messages may widen it.  They prove little,
since a traffic shaper lets a short burst pass at full speed."""
GROWTH_MAX = 8
"""A window is at most so many times as large as a message that has arrived."""
_HEADER_BYTES = 200
"""The HTTP headers of a request or answer have at least so many bytes."""


@dataclass(eq=False)
class Throughput:
    """
    The window of one direction: the compressed bytes that it carries in ``WINDOW_S``.

    A message's time includes its wait behind other rules, so these share the line.
    """

    bytes_max: int

    def __post_init__(self) -> None:
        self.window_bytes = FIRST_BYTES
        self.is_measured = False
        """Whether more than short messages have travelled in this direction."""
        self._proven_bytes = UNPROVEN_BYTES_MAX
        self._round_trip_s: float | None = None

    @property
    def window_s(self) -> float:
        """The time for a window; longer if latency would take most of it."""
        return min(max(WINDOW_S, 3 * (self._round_trip_s or 0)), 3 * WINDOW_S)

    def answered(self, took_s: float) -> None:
        """Note the time for a short request with a short answer."""
        if self._round_trip_s is None or took_s < self._round_trip_s:
            self._round_trip_s = took_s

    def carried(self, size: int, took_s: float) -> None:
        """Note that ``size`` bytes have arrived within ``took_s``."""
        self.is_measured |= size >= WINDOW_BYTES_MIN
        fitting = (size + _HEADER_BYTES) * self.window_s / max(took_s, 1e-6)
        if took_s <= self.window_s:
            self._proven_bytes = max(self._proven_bytes, GROWTH_MAX * size)
            grown = int(min(fitting, self._proven_bytes, self.bytes_max))
            self.window_bytes = max(self.window_bytes, grown)
        elif size >= WINDOW_BYTES_MIN / 2:  # A shorter one was slow for another reason.
            self._shrink(fitting)

    def failed(self, size: int) -> None:
        """Note that a message of up to ``size`` bytes has not arrived."""
        if size > WINDOW_BYTES_MIN:
            # The line may have become much slower; if not, the window soon regrows.
            self._shrink(min(size / 2, self.window_bytes / 2, FIRST_BYTES))

    def refused(self) -> None:
        """Note that a proxy has refused a long message for its size."""
        self.is_measured = True

    def _shrink(self, size: float) -> None:
        self.window_bytes = max(int(min(size, self.window_bytes)), WINDOW_BYTES_MIN)
        self._proven_bytes, self.is_measured = self.window_bytes, True
