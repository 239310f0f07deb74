"""
The two functions of Twisted that a node replaces, for its whole process.

Twisted has no setting for either.  ``tests/test_library_internals.py`` fails if a
release of Twisted stops calling them.
"""

from __future__ import annotations

from collections.abc import Callable

from twisted.python import log

from twisted_kvs import clock


def patch_reactor(reactor: object) -> None:
    """Make timers monotonic and socket events cheaper; call before any timer is set."""
    # Twisted schedules by the wall clock.  If that were set back by an hour, every
    # timer would fire an hour late.
    vars(reactor)["seconds"] = clock.seconds
    # Twisted sets a logging context for each socket event, which takes 3 microseconds.
    # Only calls of ``twisted.python.log`` read it, for the prefix of their lines.
    vars(log)["callWithLogger"] = _call_logging_errors


def _call_logging_errors(
    _: object, call: Callable[..., object], *args: object
) -> object:
    try:
        return call(*args)
    except Exception:
        return log.err()
