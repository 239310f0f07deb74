"""
Collects reference cycles when memory gets short.

A forwarded ``SET`` of 16 MiB is refused.  The failed call and its traceback form a
cycle, which keeps the value.  Python collects cycles by the number of objects, not by
their size, so a dozen such refusals exhaust a node of 256 MiB before a collection.  To
break each cycle by hand would miss some: Twisted's failures and transports are full of
them.

``tap.py`` calls ``look`` regularly, unless the node has plenty of memory.
``test_many_writers`` in ``tests/worst/test_small_memory.py`` plays the case.
"""

from __future__ import annotations

import gc
import resource
from pathlib import Path

GARBAGE_LOOK_S = 0.05
"""In this time a node receives about one value of the largest size."""
_GROWTH_DIVISOR = 16


class GarbageWatch:
    """Runs a full collection whenever a process above half of its memory has grown."""

    def __init__(self, memory_bytes: int) -> None:
        self._memory_bytes = memory_bytes
        self._lowest_bytes = 0
        """The least memory since the last collection."""

    def look(self) -> None:
        used = _resident_bytes()
        has_grown = used - self._lowest_bytes > self._memory_bytes // _GROWTH_DIVISOR
        if has_grown and used > self._memory_bytes // 2:
            gc.collect()
            self._lowest_bytes = _resident_bytes()
        else:
            self._lowest_bytes = min(self._lowest_bytes, used)


def _resident_bytes() -> int:
    try:
        pages = int(Path("/proc/self/statm").read_bytes().split()[1])
    except OSError:
        return 0  # Only Linux has this file, and cgroups.
    return pages * resource.getpagesize()
