"""
Let SIGTERM end a node that is process 1 of its container, also while it starts.

For process 1 the kernel has no default action for signals.  A SIGTERM that arrives
before Twisted installs its handler (while modules are loaded and the store is opened)
would be ignored, and the container engine would wait and then kill the node.

The image loads this module before all others (see ``Dockerfile``), so it imports only
what it needs.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable

EXIT_STATUS = 128 + signal.SIGTERM
"""The status that a shell reports for a process that SIGTERM ended."""


def die_of_signals_as_others(
    pid: int | None = None, *, exit_process: Callable[[int], object] = os._exit
) -> None:
    """
    Exit at once on SIGTERM if this is process 1; do nothing in any other process.

    The handler stays until Twisted's replaces it, when the reactor runs.
    Nothing is lost, since a node that does not run yet has not acknowledged anything.

    :param pid: this process's id; by default the system is asked.
    """
    is_pid_1 = (os.getpid() if pid is None else pid) == 1
    if is_pid_1 and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        signal.signal(signal.SIGTERM, lambda *_: exit_process(EXIT_STATUS))
