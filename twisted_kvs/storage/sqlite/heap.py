"""Return free heap memory to the operating system."""

from __future__ import annotations

import ctypes
from collections.abc import Callable


def _find_trim() -> Callable[[int], int] | None:
    """Return ``malloc_trim``, or None: only glibc has it."""
    try:
        trim: Callable[[int], int] = ctypes.CDLL(None).malloc_trim
    except (AttributeError, OSError, TypeError):
        return None
    return trim


_trim = _find_trim()


def trim_heap() -> None:
    """
    Return free memory to the system, also from the middle of the heap.

    ``free`` alone returns only the end of the heap.  This takes some milliseconds and
    releases the GIL.  Without glibc it does nothing.
    """
    if _trim is not None:
        _trim(0)
