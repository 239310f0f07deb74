"""
Starts a process for each group, and passes on signals and log lines.

Invariant: a machine lives and dies as a whole.  If a child ends, the launcher stops the
others and exits with status 1.  If the launcher ends, so do the children.

Rule: G3, a machine lives and dies as a whole.
"""

from __future__ import annotations

import atexit
import math
import os
import pickle
import resource
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from itertools import combinations
from pathlib import Path
from typing import Any

from attrs import define
from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.error import ProcessExitedAlready, ReactorNotRunning
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import ProcessProtocol
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.settings import MIB
from twisted_kvs.runtime.clock import seconds
from twisted_kvs.service.configuration.variables import GROUPS, SECRET
from twisted_kvs.service.lifecycle import HURRIED, STOP_S, log_start
from twisted_kvs.service.log.formats import emit_json
from twisted_kvs.service.log.queue import LogQueue

from .child import BLOCKED, FIRST_GROUP_FD, HURRY
from .layout import GroupLayout

KILL_S = STOP_S + 0.3
"""The launcher kills a child that is silent for so long after its drain, or that still
runs so long after the signal ``HURRY``."""
LINE_BYTES_MAX = MIB
"""A longer line of a child is logged in pieces."""
DROPPED_LINES_INTERVAL_S = 1.0
"""How often the launcher tells group 0 how many log lines it has dropped.  That group
reports the number as a metric."""
_PROGRAM = "from twisted_kvs.tap import run_group; run_group()"
_SPARE_FILES = 32


def check_process(groups: int) -> None:
    """
    Raise ``BadConfiguration`` unless this process can start so many children.

    It needs enough file descriptors, and access to Python and this code.
    """
    # Open at the same time: both ends of all socket pairs, and three pipes to each
    # child.
    needed = groups * (groups - 1) + 3 * groups + _SPARE_FILES
    allowed, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if allowed != resource.RLIM_INFINITY and allowed < needed:
        raise BadConfiguration(
            f"{GROUPS.shown}: got {groups}, which needs {needed} open files, but the "
            f"process may open only {allowed}; raise that limit with ulimit -n"
        )
    for path, mode in ((sys.executable, os.X_OK), (__file__, os.R_OK)):
        if not os.access(path, mode, effective_ids=True):
            raise BadConfiguration(
                f"{GROUPS.shown}: the processes of groups need {path}, which user "
                f"{os.geteuid()} cannot use"
            )


class GroupChild(ProcessProtocol):
    """The launcher's end of one child: configures it, logs for it, reports its end."""

    transport: Any

    def __init__(self, layout: GroupLayout, on_end: Callable[[int, int], None]) -> None:
        """:param on_end: takes the group, and the exit status or the negated signal."""
        self._layout, self._on_end = layout, on_end
        self._partial_lines: dict[int, bytes] = {}
        self.heard_at = -math.inf
        self.group = layout.slot_range.number
        self.ended: Deferred[None] = Deferred()

    def connectionMade(self) -> None:
        """Hand over the configuration; the pipe stays open while the launcher runs."""
        self.transport.write(pickle.dumps(self._layout))

    def childDataReceived(self, childFD: int, data: bytes) -> None:
        self.heard_at = seconds()
        buffered = self._partial_lines.pop(childFD, b"") + data
        *lines, partial_line = buffered.split(b"\n")
        if len(partial_line) > LINE_BYTES_MAX:
            lines.append(partial_line)
        else:
            self._partial_lines[childFD] = partial_line
        for line in filter(None, lines):
            emit_json(line.decode(errors="replace"), self.group)

    def childConnectionLost(self, childFD: int) -> None:
        """Log a last line that has no line break."""
        self.childDataReceived(childFD, b"\n")

    def processEnded(self, reason: Failure) -> None:
        ending: Any = reason.value
        self._on_end(self.group, -ending.signal if ending.signal else ending.exitCode)
        self.ended.callback(None)

    def signal(self, number: int) -> None:
        with suppress(ProcessExitedAlready):
            self.transport.signalProcess(number)


@define(eq=False, repr=False, slots=False)
class Launcher(Service):
    """Starts, signals and stops the child processes of a machine, one per group."""

    _log = Logger()

    _reactor: Any
    _layouts: Sequence[GroupLayout]
    _start_lines: Sequence[str]
    """The lines that the launcher logs at the start, before the warnings."""
    _warnings: Sequence[str]
    _queue: LogQueue

    def __attrs_post_init__(self) -> None:
        self._children: list[GroupChild] = []
        self._dropped_lines_sent = 0
        self._has_failed = self._is_hurried = False
        self._kill_timer: IDelayedCall | None = None

    def startService(self) -> None:
        super().startService()
        log_start(self._log, self._start_lines, self._warnings)
        # Spawn later: only a running reactor notices that a child has ended.
        self._reactor.callWhenRunning(self._spawn)

    def _spawn(self) -> None:
        # The children import what this process does, whatever the directory is now.
        environment = {**os.environ, "PYTHONPATH": _import_path()}
        environment.pop(SECRET, None)
        files: list[dict[int, object]] = [
            {0: "w", 1: "r", 2: "r"} for _ in self._layouts
        ]
        try:
            with ExitStack() as stack:
                # Block these signals for now, so that the children inherit the mask.
                old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, BLOCKED)
                stack.callback(signal.pthread_sigmask, signal.SIG_SETMASK, old_mask)
                for a, b in combinations(range(len(files)), 2):
                    near, far = map(stack.enter_context, socket.socketpair())
                    files[a][FIRST_GROUP_FD + b] = near.fileno()
                    files[b][FIRST_GROUP_FD + a] = far.fileno()
                for layout, child_files in zip(self._layouts, files, strict=True):
                    child = GroupChild(layout, self._ended)
                    # The last argument is only for ps.
                    command = sys.executable, "-Pc", _PROGRAM, f"group {child.group}"
                    self._reactor.spawnProcess(
                        child,
                        command[0],
                        command,
                        env=environment,
                        childFDs=child_files,
                    )
                    self._children.append(child)
        except OSError as error:
            self._fail(f"cannot start the process of a group ({error})")
        else:
            loop = LoopingCall(self._send_dropped_count)
            loop.clock = self._reactor
            loop.start(DROPPED_LINES_INTERVAL_S)

    def _send_dropped_count(self) -> None:
        if self.running and (dropped := self._queue.dropped) > self._dropped_lines_sent:
            self._dropped_lines_sent = dropped
            self._children[0].transport.write(b"%d\n" % dropped)

    def _ended(self, group: int, status: int) -> None:
        how = f"by signal {-status}" if status < 0 else f"with status {status}"
        cause = f"the process of group {group} has ended {how}"
        if self.running:
            # Fail through the reactor's queue: if a signal to stop went to all
            # processes, the launcher handles its own signal first.
            self._reactor.callFromThread(self._fail, cause)
        # Accept SIGTERM and HURRY, which end a child that is still starting.
        elif status not in (0, -signal.SIGTERM, -HURRY):
            self._log.warn("{line}", line=cause)
            self._end_waits()

    def _fail(self, cause: str) -> None:
        try:
            self._reactor.stop()
        except ReactorNotRunning:
            return
        self._has_failed = self._is_hurried = True
        self._log.critical("{cause}, so this node ends; start it again", cause=cause)
        # twistd cannot exit with a status, so set it at exit, when twistd has removed
        # its pid file.
        atexit.register(os._exit, 1)

    def _signal(self, number: int) -> None:
        for child in self._children:
            child.signal(number)

    def read_again(self) -> None:
        """Send SIGHUP to all groups, so that they reload certificates and auth file."""
        self._signal(signal.SIGHUP)

    def hurry(self) -> None:
        """
        Make all groups stop without waiting any longer; do nothing unless they stop.
        """
        if self._end_waits():
            self._log.info(HURRIED)

    def _end_waits(self) -> bool:
        if self._kill_timer is None or self._is_hurried:
            return False
        self._is_hurried = True
        self._kill_timer.reset(KILL_S)
        self._signal(HURRY)
        return True

    def stopService(self) -> Deferred[None]:
        """Stop all groups; fires when their processes have ended."""
        super().stopService()
        # After a failure there is no drain: some keys are missing already.
        self._signal(HURRY if self._has_failed else signal.SIGTERM)
        drain_s = 0.0 if self._has_failed else self._layouts[0].configuration.drain_s
        self._kill_timer = self._reactor.callLater(drain_s + KILL_S, self._kill)
        ended = DeferredList([child.ended for child in self._children])
        return ended.addCallback(self._stopped)

    def _kill(self) -> None:
        self._kill_timer = self._reactor.callLater(KILL_S, self._kill)
        for child in self._children:
            is_hung = self._is_hurried or seconds() - child.heard_at >= KILL_S
            if is_hung and not child.ended.called:
                self._log.warn(
                    "the process of group {group} did not stop in time, killing it",
                    group=child.group,
                )
                child.signal(signal.SIGKILL)

    def _stopped(self, _: object) -> None:
        if self._kill_timer is not None:
            self._kill_timer.cancel()
            self._kill_timer = None


def _import_path() -> str:
    package = str(Path(__file__).parents[3])
    paths = [path for path in sys.path if os.path.isabs(path)]
    return os.pathsep.join(paths if package in paths else [package, *paths])
