"""The checker ``errors``: no node logs a critical error."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager

from twisted.logger import ILogObserver, LogEvent, LogLevel, globalLogPublisher
from zope.interface import implementer

from twisted_kvs.simulation.violation import Violation


@implementer(ILogObserver)
class _Failures:
    """Collects critical errors that nodes log."""

    def __init__(self) -> None:
        self.seen: list[LogEvent] = []

    def __call__(self, event: LogEvent) -> None:
        ours = str(event.get("log_namespace", "")).startswith("twisted_kvs.")
        if ours and event.get("log_level") is LogLevel.critical:
            self.seen.append(event)


@contextmanager
def no_failures() -> Iterator[None]:
    """Raise a violation if a node logs a critical error in this block."""
    observer = _Failures()
    # No garbage collection meanwhile: it would log errors that nodes of earlier
    # histories have left behind.
    collecting = gc.isenabled()
    gc.disable()
    globalLogPublisher.addObserver(observer)
    try:
        yield
    finally:
        globalLogPublisher.removeObserver(observer)
        if collecting:
            gc.enable()
    if observer.seen:
        event = observer.seen[0]
        raise Violation("errors", str(event.get("log_failure", event)))
