"""
Checks that a history logs no critical error, and leaves none unhandled.

The name of this checker is ``errors``.

Invariant: the garbage collector does not run during a history.  It would report the
errors of earlier histories, at a moment that no seed decides.  So all objects that the
history has made are in the collector's youngest generation.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from twisted.internet.defer import DebugInfo
from twisted.logger import (
    ILogObserver,
    LogEvent,
    LogLevel,
    formatEvent,
    globalLogPublisher,
)
from zope.interface import provider

from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.disk import free_old_disks


@contextmanager
def no_failures() -> Iterator[None]:
    """
    Raise a violation if this block logs a critical error, leaves a failure in a
    Deferred, or has an exception that Python cannot raise, as in a finalizer.
    """
    errors: list[str] = []

    @provider(ILogObserver)
    def observe(event: LogEvent) -> None:
        if event.get("log_level") is LogLevel.critical:
            errors.append(f"{formatEvent(event)} {event.get('log_failure', '')}")

    free_old_disks()
    gc.collect(0)
    was_enabled, hook = gc.isenabled(), sys.unraisablehook
    gc.disable()
    sys.unraisablehook = lambda one: errors.append(f"{one.exc_value!r} in {one.object}")
    globalLogPublisher.addObserver(observe)
    try:
        yield
    finally:
        # Search for failures: Twisted logs one only when its Deferred is freed, which
        # may be never.
        for info in gc.get_objects(0):
            if type(info) is DebugInfo and info.failResult is not None:
                errors.append(f"unhandled: {info.failResult.getTraceback()}")
                info.failResult = None
        globalLogPublisher.removeObserver(observe)
        sys.unraisablehook = hook
        if was_enabled:
            gc.enable()
    if errors:
        raise Violation("errors", "\n".join(errors[:2]))
