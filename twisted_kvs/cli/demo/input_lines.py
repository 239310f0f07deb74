"""Reads lines of standard input in a thread, while the reactor runs."""

from __future__ import annotations

import errno
import signal
import sys
from collections.abc import Callable, Iterator
from threading import Event, Thread

from twisted.internet.interfaces import IReactorFromThreads

LINE_BYTES_MAX = 4096
FOREGROUND_POLL_S = 1.0


def read_lines() -> Iterator[str]:
    """
    Yield the lines of standard input until it ends or cannot be read.

    A process in the background cannot read from its terminal.  This waits until it is
    in the foreground.
    """
    if sys.stdin is None:
        return
    # Use no buffer: then no input is dropped between calls, and no lock is held if the
    # process ends while this waits.
    with open(0, "rb", buffering=0, closefd=False) as file:
        while True:
            try:
                line = file.readline(LINE_BYTES_MAX)
            except OSError as error:
                if error.errno != errno.EIO:
                    return
                Event().wait(FOREGROUND_POLL_S)
                continue
            if not line:
                return
            yield line.decode("utf-8", "replace").strip()


def follow_lines(
    reactor: IReactorFromThreads,
    on_line: Callable[[str], object],
    at_end: Callable[[], object] = lambda: None,
) -> None:
    """
    Call ``on_line`` with each line of standard input, then call ``at_end``.

    A thread reads the input.  The reactor would need a non-blocking terminal, which may
    also refuse output.

    :param on_line: called by the reactor.
    :param at_end: called by the thread.
    """
    # Ignore SIGTTIN, which stops a background process that reads from its terminal.
    signal.signal(signal.SIGTTIN, signal.SIG_IGN)

    def read() -> None:
        for line in read_lines():
            reactor.callFromThread(on_line, line)
        at_end()

    Thread(target=read, name="standard input", daemon=True).start()
