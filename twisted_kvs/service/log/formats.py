"""
The format and the level of the log.

Invariants: an event is one line of text or JSON; in the text format, an indented
traceback may follow it.  Formatting an event never raises: Twisted would log that
exception, too.

``twistd`` and ``twist`` have options that choose where the log goes, but none for its
format, and ``twistd`` has none for its level.  An application can only replace the
whole observer.  So this module makes an observer that follows the same options, and
``LoggedService`` registers it.  All lines go through a ``LogQueue``.
"""

from __future__ import annotations

import json
import os
import re
import select
import signal
import sys
from collections.abc import Callable, Mapping, MutableMapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from typing import IO, Any

from constantly import NamedConstant  # type: ignore[import-untyped] # has no types
from twisted.application.service import MultiService
from twisted.logger import (
    FilteringLogObserver,
    ILogObserver,
    LogEvent,
    Logger,
    LogLevel,
    LogLevelFilterPredicate,
    PredicateResult,
    eventAsText,
    formatTime,
    globalLogPublisher,
)
from twisted.python.components import Componentized
from twisted.python.failure import Failure
from twisted.python.logfile import LogFile

from .queue import Line, LogQueue, LogTarget

LEVELS = ("debug", "info", "warn", "error", "critical")
FORMATS = ("text", "json")
FILE_DEFAULT = "twistd.log"
"""Log file of a daemon without ``--logfile``, the same as in ``twistd``."""

# Prefixes and names of the fields that Twisted itself adds to events.
_TWISTED_PREFIXES = ("log_", "_")
_TWISTED_FIELDS = frozenset({"format", "isError", "message", "system", "time"})
_CONTROLS = {
    # Terminals interpret 128 to 159 (C1 controls), too.  Some programs break lines at
    # U+2028 and U+2029.
    **{n: f"\\x{n:02x}" for n in (*range(32), *range(127, 160))},
    **{n: f"\\u{n:04x}" for n in (0x2028, 0x2029)},
    10: "\\n",
    13: "\\r",
}
_HTTP_CLIENT_LOGGER = "twisted.web._newclient.HTTPClientParser"
_TWISTD_STARTUP = re.compile(
    r"twistd .* starting up\.|reactor class: .*|\w+ starting on \S+"
)
"""Matches Twisted's own start-up messages, which are demoted from info to debug so that
the log begins with the node's addresses."""
_OF_GROUP = "group {group}: {_said}"
_INTEGER_MAX = 2**63
"""Larger integers in log fields are not passed to ``json`` as numbers: Python refuses
to convert very long ones."""


@dataclass(frozen=True, slots=True)
class LogStyle:
    """The format and the level of a node's log."""

    form: str = "text"
    """The log format, ``text`` or ``json``."""
    level: str = "info"
    """The lowest level that is logged, one of ``LEVELS``."""
    requests: bool = False
    """Whether each client request is logged."""

    @property
    def write(self) -> Callable[[LogEvent], str]:
        """The function that formats an event, with a line break at the end."""
        return as_json if self.form == "json" else as_text

    def observer(self, out: IO[Any], queue: LogQueue) -> ILogObserver:
        """Start to log to a file through a queue, and return the filtered observer."""
        queue.open(LogTarget(self.write, partial(_write_to, out)))
        queue.start()
        return self.filtered(queue)

    def filtered(self, observer: ILogObserver) -> ILogObserver:
        """Return an observer that drops events below the level, except for stderr."""
        level = LogLevel.levelWithName(self.level)
        predicate = _FromLevel(level)
        # At level info Twisted's HTTP client logs every unexpected 1xx response.  Drop
        # those lines: anything that listens on a peer's port could flood the log.
        predicate.setLogLevelForNamespace(
            _HTTP_CLIENT_LOGGER, max(level, LogLevel.warn)
        )
        return FilteringLogObserver(observer, [predicate])


def _encoded(lines: Sequence[Line], encoding: str = "utf-8") -> bytes:
    """Join lines, and escape the characters that the encoding does not have."""
    return "".join(line.text for line in lines).encode(encoding, "backslashreplace")


def _write_to(out: IO[Any], lines: Sequence[Line]) -> None:
    # Use ``os.write``: Python aborts at its exit if a thread blocks in ``out.write``.
    unwritten = _encoded(lines, getattr(out, "encoding", None) or "utf-8")
    while unwritten:
        try:
            unwritten = unwritten[os.write(out.fileno(), unwritten) :]
        except BlockingIOError:
            # Wait: another process that shares the pipe has made it non-blocking.
            select.select([], [out], [])


class _FromLevel(LogLevelFilterPredicate):
    def __call__(self, event: LogEvent) -> NamedConstant:
        # twistd logs what the process prints to standard error.  It may be the reason
        # why the process ends, so it is logged at every level.
        if event.get("log_namespace") == "stderr":
            return PredicateResult.yes
        if _is_twistd_startup(event):
            event = {**event, "log_level": LogLevel.debug}
        return super().__call__(event)


def _is_twistd_startup(event: LogEvent) -> bool:
    return _logger(event).startswith(("twisted.scripts.", "log_legacy")) and bool(
        _TWISTD_STARTUP.fullmatch(_message(event))
    )


def as_text(event: LogEvent) -> str:
    """
    Format an event as text: time, level, logger, message; then any traceback.

    Control characters are escaped, so no message can fake another log line.
    """
    head = f"{_time(event)} {_level(event):8} {_logger(event)}"
    return f"{head}: {_with_traceback(event)}"


def _with_traceback(event: LogEvent, indent: str = "\t") -> str:
    message, failure = f"{_message(event)}\n", event.get("log_failure")
    traceback = event.get("log_traceback") if failure is None else _traceback(failure)
    if traceback is None:
        return message
    lines = traceback.rstrip("\n").split("\n")
    return message + "".join(f"{indent}{line.translate(_CONTROLS)}\n" for line in lines)


def as_json(event: LogEvent) -> str:
    """
    Format an event as one JSON object in one line.

    The object always has ``time`` (UTC), ``level``, ``logger`` and ``message``.
    ``fields`` has the values that were formatted into the message.  An event with a
    failure also has ``error`` and ``traceback``.
    """
    message = _message(event, escaped=False)
    record: dict[str, object] = {
        "time": datetime.fromtimestamp(event.get("log_time") or 0.0, UTC).isoformat(
            timespec="microseconds"
        ),
        "level": _level(event),
        "logger": _logger(event),
        "message": message,
    }
    fields = {
        name: _json_value(value)
        for name, value in event.items()
        if not name.startswith(_TWISTED_PREFIXES)
        and name not in _TWISTED_FIELDS
        and value != message
    }
    if fields:
        record["fields"] = fields
    failure = event.get("log_failure")
    if failure is not None:
        record["error"] = _error(failure)
        record["traceback"] = _traceback(failure)
    elif event.get("log_traceback"):
        record |= {"error": event["log_error"], "traceback": event["log_traceback"]}
    return json.dumps(record) + "\n"


def emit_json(
    line: str, group: int, publish: ILogObserver = globalLogPublisher
) -> None:
    """
    Republish a log line of a group's child process in the launcher's log.

    :param line: JSON from ``as_json``; any other text is logged as an error.
    """
    try:
        record = json.loads(line)
        event = {
            **record.get("fields", {}),
            "_said": record["message"],
            "log_level": LogLevel.lookupByName(record["level"]),
            "log_namespace": str(record["logger"]),
            "log_time": datetime.fromisoformat(record["time"]).timestamp(),
        }
        if "traceback" in record:
            event["log_error"] = str(record["error"])
            event["log_traceback"] = str(record["traceback"])
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        Logger("stderr", observer=publish).error(_OF_GROUP, group=group, _said=line)
    else:
        publish({**event, "group": group, "log_format": _OF_GROUP})


def _time(event: LogEvent) -> str:
    return str(formatTime(event.get("log_time")))


def _level(event: LogEvent) -> str:
    return str(getattr(event.get("log_level"), "name", "info"))


def _logger(event: LogEvent) -> str:
    return str(event.get("log_namespace") or "-").translate(_CONTROLS)


def _message(event: LogEvent, *, escaped: bool = True) -> str:
    # If an event cannot be formatted, this returns a text that says so.
    message: str = eventAsText(
        event, includeTraceback=False, includeTimestamp=False, includeSystem=False
    )
    failure = event.get("log_failure")
    if failure is not None:
        message = f"{message}: {_error(failure)}" if message else _error(failure)
    return message.translate(_CONTROLS) if escaped else message


def _error(failure: Failure) -> str:
    try:
        return f"{type(failure.value).__name__}: {failure.getErrorMessage()}"
    except Exception:
        return "(an error whose message cannot be formatted)"


def _traceback(failure: Failure) -> str:
    try:
        return failure.getTraceback()
    except Exception:
        return "(a traceback that cannot be formatted)"


def _json_value(value: object) -> object:
    if value is None or isinstance(value, bool | str):
        return value
    if isinstance(value, int) and abs(value) <= _INTEGER_MAX:
        return value
    if isinstance(value, float):
        # JSON has neither infinity nor NaN.
        return value if abs(value) < float("inf") else str(value)
    try:
        return str(value)
    except Exception:
        return f"<{type(value).__name__}>"


class LoggedService(MultiService):
    """A service that sets the log observer of the application that it is added to."""

    def __init__(self, observer: ILogObserver | None, queue: LogQueue) -> None:
        """:param observer: None: Twisted's own observer stays in place."""
        super().__init__()
        self._observer, self._queue = observer, queue

    def privilegedStartService(self) -> None:
        """Begin to write the log; ``twistd`` calls this after it has forked."""
        self._queue.start()
        super().privilegedStartService()

    def setServiceParent(self, parent: object) -> None:
        """Set the parent; if it is an application, set its observer first."""
        if self._observer is not None and isinstance(parent, Componentized):
            parent.setComponent(ILogObserver, self._observer)
        super().setServiceParent(parent)


def twistd_observer(
    style: LogStyle,
    options: Mapping[str, Any],
    queue: LogQueue,
    *,
    call_later: Callable[[Callable[[], None]], object],
) -> ILogObserver | None:
    """
    Make an observer that logs where the options of ``twistd`` say.

    ``twistd`` ignores it if its own option ``--logger`` is given.

    :param options: the options of ``twistd``.
    :param call_later: calls a function in the next turn of the reactor; must be safe to
        call from a signal handler.
    :returns: None if ``twistd`` will reject the options itself.
    """
    if options.get("syslog"):
        # Imported here because not every system has syslog.
        from twisted.python.syslog import SyslogObserver

        emit = SyslogObserver(options.get("prefix") or "").emit
        queue.open(syslog_target(style, emit))
        return style.filtered(queue)
    name, in_foreground = options.get("logfile"), options.get("nodaemon")
    if name == "-" and not in_foreground:
        # A daemon has no standard output: twistd reports that and exits.
        return None
    if name == "-" or (in_foreground and not name):
        return style.observer(sys.stdout, queue)
    file = LogFile.fromFullPath(name or FILE_DEFAULT)
    queue.open(LogTarget(style.write, lambda lines: file.write(_encoded(lines))))

    def on_signal(number: int, change: Callable[[], None]) -> None:
        signal.signal(number, lambda *_: call_later(partial(queue.call, change)))

    if not signal.getsignal(signal.SIGUSR1):
        on_signal(signal.SIGUSR1, file.rotate)
    on_signal(signal.SIGHUP, partial(_reopen, file))
    return style.filtered(queue)


def _reopen(file: LogFile) -> None:
    """Reopen the log file by its name, after logrotate has renamed the old one."""
    # Logging goes on in the old file if the new one cannot be opened.
    with suppress(OSError), open(file.path, "ab"):
        file.reopen()


def find_observer(
    style: LogStyle,
    options: MutableMapping[str, Any] | None,
    queue: LogQueue,
    *,
    call_later: Callable[[Callable[[], None]], object],
) -> ILogObserver | None:
    """
    Make the log observer for the command that runs the node: ``twistd`` or ``twist``.

    ``twist`` makes its observer itself, later.  Its options are changed, so that this
    observer is in our format and at our level.

    :param options: the options of the command; None if no command runs the node.
    :param call_later: see ``twistd_observer``.
    :returns: None if Twisted's own observer is to be used.
    """
    if options is None:
        return None
    # Only twist has this option.
    if "fileLogObserverFactory" in options:
        options["fileLogObserverFactory"] = partial(style.observer, queue=queue)
        options["logLevel"] = LogLevel.levelWithName(style.level)
        return None
    return twistd_observer(style, options, queue, call_later=call_later)


def syslog_target(style: LogStyle, emit: Callable[[dict[str, Any]], None]) -> LogTarget:
    """
    Return a target that sends lines to syslog, which adds the time itself.

    :param emit: takes the legacy events of ``twisted.python.log``, and indents all
        lines of an event but the first.
    """

    def write(lines: Sequence[Line]) -> None:
        for line in lines:
            text = _encoded([line]).decode()
            emit({"message": (text,), "isError": line.is_error, "system": "-"})

    as_message = partial(_with_traceback, indent="")
    return LogTarget(as_json if style.form == "json" else as_message, write)
