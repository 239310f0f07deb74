"""The offset that ``shop/clocks.py`` measures, and ``ends/office_time.py`` applies."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(eq=False)
class ClockOffset:
    """What a link tells the shop's end about its clock."""

    ahead_us: int = 0
    """How far the clock of this end is ahead of that of head office."""
