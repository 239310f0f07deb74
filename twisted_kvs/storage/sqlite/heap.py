"""Return free heap memory to the operating system."""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from contextlib import suppress

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3
LARGE_BLOCK_BYTES = 2**19
"""Above the 256 KiB of a read from a socket, so that small requests cost no more."""


def _find_trim() -> Callable[[int], int] | None:
    """Return ``malloc_trim``, or None: only glibc has it."""
    try:
        trim: Callable[[int], int] = ctypes.CDLL(None).malloc_trim
    except (AttributeError, OSError, TypeError):
        return None
    return trim


_trim = _find_trim()


def return_large_blocks() -> None:
    """
    Let ``free`` return each large block to the system at once.

    After the first large value, glibc takes blocks of up to 32 MiB from the heap of
    their thread.  The holes between them stay with the process, and can double its
    memory.  The price is a page fault for each 4 KiB of each copy of a large value.
    Without glibc this does nothing.
    """
    with suppress(AttributeError, OSError, TypeError):
        mallopt = ctypes.CDLL(None).mallopt
        mallopt(_M_MMAP_THRESHOLD, LARGE_BLOCK_BYTES)
        # The first call has fixed this threshold at 128 KiB, which is slow.
        mallopt(_M_TRIM_THRESHOLD, 8 * LARGE_BLOCK_BYTES)


def trim_heap() -> None:
    """
    Return free memory to the system, also from the middle of the heap.

    ``free`` alone returns only the end of the heap.  This takes some milliseconds and
    releases the GIL.  Without glibc it does nothing.
    """
    if _trim is not None:
        _trim(0)
