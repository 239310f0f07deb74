"""
Keeps the node and its Lua process on one core while they run alternately.

Linux wakes each of them on an idle core if there is one.  In a virtual machine, that
takes about as long as a command of the script.
"""

from __future__ import annotations

import ctypes
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

# PyDLL keeps the GIL during the call.
_libc = ctypes.PyDLL(None)


@contextmanager
def sharing_core(pid: int) -> Iterator[None]:
    """
    Bind this thread and the process ``pid`` to the current core.  On exit, unbind only
    the thread.

    Does nothing where the system cannot do that, or forbids it.
    """
    with ExitStack() as undo:
        if sys.platform == "linux" and (core := _libc.sched_getcpu()) >= 0:
            with suppress(OSError):
                undo.callback(_bind, 0, os.sched_getaffinity(0))
                _bind(pid, {core})
                _bind(0, {core})
        yield


def _bind(pid: int, cores: set[int]) -> None:
    with suppress(OSError):
        os.sched_setaffinity(pid, cores)
