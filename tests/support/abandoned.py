"""
Keeps the coroutines that one test has abandoned from failing a later test.

A simulated cluster is dropped in the middle of its work.  The garbage collector closes
its coroutines at some later time, and in any order.  Their ``finally`` blocks then
release locks and start commits, among coroutines and stores that are closed already.
"""

from __future__ import annotations

import atexit
import gc
from typing import Any

from greenlet import GreenletExit
from twisted.trial import _synctest


def _is_from_closing(error: BaseException | None) -> bool:
    """Return whether an error was raised while a coroutine or greenlet was closed."""
    return error is not None and (
        isinstance(error, GeneratorExit | GreenletExit)
        or _is_from_closing(error.__context__)
    )


def ignore_abandoned_coroutines() -> None:
    """Hide their errors from the observer with which trial fails a test."""
    # Trial can ignore logged errors only by their type, and only for one test.
    observer = _synctest._logObserver
    note = observer.gotEvent

    def note_others(event: dict[str, Any]) -> None:
        if "failure" not in event or not _is_from_closing(event["failure"].value):
            note(event)

    vars(observer)["gotEvent"] = note_others
    # Collect none at the exit.  A worker of trial would send their errors to its
    # manager, which has closed the pipe by then and prints a traceback for each.
    atexit.register(gc.freeze)
