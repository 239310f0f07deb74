"""
Lets a thread write the log, so that a blocked log loses lines but delays no answer.

A pipe, a terminal, a disk and syslog can all block.  Lines wait in a queue meanwhile.
If it is full, the oldest are dropped: the last lines of a process say why it has ended.

Invariants: lines keep their order.  Each is written or counted as dropped, unless the
process ends first.  Logging waits for the log only after ``finish``.
"""

from __future__ import annotations

import os
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from threading import Condition, Thread
from typing import NamedTuple

from twisted.logger import ILogObserver, LogEvent, LogLevel
from zope.interface import implementer

from twisted_kvs.metrics import Metric, counter
from twisted_kvs.runtime.clock import seconds

QUEUE_CHARS_MAX = 2 * 2**20
"""Limit for the waiting lines: about 15,000 of the usual length."""
WRITE_CHARS = 64 * 2**10
"""How much is written at once.  The thread of a busy node may get the interpreter only
every 5 ms, so it could not keep up if it wrote line by line."""
LAST_CHARS = 8 * 2**10
"""How much of the queue's end is kept if the log is too slow for an ending process."""
ERRORS_KEPT_MAX = 16
"""How many of the latest errors are kept when other lines are dropped."""
FINISH_S = 0.5
"""How long an ending process waits for its log; a usual stop ends within 5 s."""
FINISH_ERROR_S = 2.0
"""How long the process waits if an error is queued, which may be the reason for the
end."""
_DROPPED = (
    "{dropped} log lines were dropped, because the log was blocked or could not be "
    "written; check its reader or its disk"
)


class Line(NamedTuple):
    """A formatted event, with its traceback and a line break at the end."""

    text: str
    is_error: bool


class LogTarget(NamedTuple):
    """Where lines go, and in which format."""

    render: Callable[[LogEvent], str]
    write: Callable[[Sequence[Line]], None]
    """May block; if it raises, the lines count as dropped."""


@implementer(ILogObserver)
class LogQueue:
    """The log observer of a process; any thread may call it."""

    def __init__(self) -> None:
        # The lock of a Condition is reentrant.  It must be: the garbage collector may
        # log while this thread holds it.
        self._changed = Condition()
        self._target: LogTarget | None = None
        self._thread: Thread | None = None
        self._lines, self._chars = deque[Line](), 0
        self._kept_errors = deque[Line]()
        """Errors for which ``_lines`` had no room; older than all lines there."""
        self._writing: list[Line] = []
        self._calls: dict[Callable[[], None], None] = {}
        self._waited_s: float | None = None
        """How long the process has waited since ``finish``; None before that."""
        self._reported_drops = 0
        self._dropped = self._dropped_by_launcher = 0

    @property
    def dropped(self) -> int:
        """How many lines were lost."""
        return self._dropped + self._dropped_by_launcher

    def note_launcher(self, dropped: int) -> None:
        """
        Count the lines that the launcher has dropped in ``dropped``, too.

        The launcher, which starts the process of each group, has no metrics of its own.
        """
        self._dropped_by_launcher = dropped

    def open(self, target: LogTarget) -> None:
        """Accept events from now on; they wait until ``start``."""
        self._target = target

    def start(self) -> None:
        """Begin to write; a daemon calls this after its fork, which ends threads."""
        with self._changed:
            if self._thread is None and self._target is not None:
                thread = Thread(target=self._run, name="log", daemon=True)
                thread.start()
                self._thread = thread

    def __call__(self, event: LogEvent) -> None:
        assert self._target is not None
        is_error = event.get("log_level") in {LogLevel.error, LogLevel.critical}
        # Format it now, because the event's fields may change.
        line = Line(self._target.render(event), is_error or "log_failure" in event)
        with self._changed:
            self._lines.append(line)
            self._chars += len(line.text)
            self._shorten(QUEUE_CHARS_MAX)
            self._changed.notify_all()
        if self._waited_s is not None:
            self.finish()

    def call(self, change: Callable[[], None]) -> None:
        """
        Let the thread call a function between two writes, for example to reopen the
        file.
        """
        with self._changed:
            self._calls[change] = None
            self._changed.notify_all()

    def finish(self) -> None:
        """
        Wait until all lines are written, because the process is about to end.

        Each later line waits, too: Twisted may end the process by a signal, which skips
        ``atexit``.  All these waits share one time limit.
        """
        try:
            self.start()
        except RuntimeError:
            # Write in this thread: twistd has failed before it started a service, and
            # since Python 3.12 no thread starts in ``atexit``.
            while self._has_work():
                self._work()
        with self._changed:
            if not self._wait(FINISH_S / 2):
                self._shorten(LAST_CHARS)
                waiting = *self._writing, *self._kept_errors, *self._lines
                has_error = any(line.is_error for line in waiting)
                self._wait(FINISH_ERROR_S if has_error else FINISH_S)

    def exit(self, status: int) -> None:
        """End the process as ``os._exit`` does, after ``finish``."""
        try:
            self.finish()
        finally:
            os._exit(status)

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_log_lines_dropped",
            "Lines that were lost because the log was blocked or could not be written; "
            "group 0 also counts those of the launcher.",
            self.dropped,
        )

    def _wait(self, limit_s: float) -> bool:
        began, waited_s = seconds(), self._waited_s or 0.0
        is_written = self._changed.wait_for(
            lambda: not (self._has_work() or self._writing), limit_s - waited_s
        )
        self._waited_s = waited_s + seconds() - began
        return is_written

    def _has_work(self) -> bool:
        return bool(self._lines or self._kept_errors or self._calls)

    def _pop(self) -> Line:
        line = self._lines.popleft()
        self._chars -= len(line.text)
        return line

    def _shorten(self, chars_max: int) -> None:
        while self._chars > chars_max and len(self._lines) > 1:
            if (line := self._pop()).is_error:
                self._kept_errors.append(line)
                if len(self._kept_errors) <= ERRORS_KEPT_MAX:
                    continue
                self._kept_errors.popleft()
            self._dropped += 1

    def _run(self) -> None:
        while True:
            self._work()

    def _work(self) -> None:
        """Wait for calls or lines, and pass some on to the target."""
        with self._changed:
            self._changed.wait_for(self._has_work)
            calls, self._calls = self._calls, {}
            self._writing, self._kept_errors = list(self._kept_errors), deque()
            chars_left = self._chars - WRITE_CHARS
            while self._lines and self._chars > chars_left:
                self._writing.append(self._pop())
            dropped = self._dropped
        for call in calls:
            with suppress(Exception):
                call()
        failed_count = self._write(self._writing, dropped) if self._writing else 0
        with self._changed:
            self._writing = []
            self._dropped += failed_count
            self._changed.notify_all()

    def _write(self, lines: list[Line], dropped: int) -> int:
        """Write lines, after a notice of new drops; return how many are lost."""
        assert self._target is not None
        notice = []
        if dropped > self._reported_drops:
            event = {
                "log_format": _DROPPED,
                "log_level": LogLevel.warn,
                "log_namespace": __name__,
                "log_time": time.time(),  # noqa: TID251 - as Twisted dates each event
                "dropped": dropped - self._reported_drops,
            }
            notice = [Line(self._target.render(event), is_error=False)]
        try:
            self._target.write([*notice, *lines])
        except Exception:
            # Only count the lines: there is no other log in which to say why.
            return len(lines)
        self._reported_drops = dropped
        return 0
