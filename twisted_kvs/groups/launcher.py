"""
Starts a process for each group, and passes on signals and log lines (G3).

Invariant: a machine lives and dies as a whole.  If a child ends, the launcher stops the
others and exits with status 1.  If the launcher ends, so do the children.
"""

from __future__ import annotations

import os
import pickle
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from itertools import combinations
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.error import ProcessExitedAlready
from twisted.internet.protocol import ProcessProtocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.service.lifecycle import STOP_S
from twisted_kvs.service.logs import emit_json

from .child import HURRY, LINK_FD
from .layout import GroupLayout

KILL_S = STOP_S + 0.5
"""A child that has not ended so long after its drain stands still, and is killed."""
_PROGRAM = (
    # Signals come from the launcher only: Ctrl-C would count twice, and end the drain.
    "import os, signal; os.setpgid(0, 0); signal.signal(signal.SIGHUP, signal.SIG_IGN);"
    "from twisted_kvs.tap import run_group; run_group()"
)


class GroupChild(ProcessProtocol):
    """The process of one group."""

    transport: Any

    def __init__(self, layout: GroupLayout, on_end: Callable[[int, str], None]) -> None:
        self._layout, self._on_end = layout, on_end
        self._begun: dict[int, bytes] = {}
        self.ended: Deferred[None] = Deferred()

    def connectionMade(self) -> None:
        """Hand over the configuration; the pipe stays open while the launcher runs."""
        self.transport.write(pickle.dumps(self._layout))

    def childDataReceived(self, childFD: int, data: bytes) -> None:
        begun = self._begun.get(childFD, b"")
        *lines, self._begun[childFD] = (begun + data).split(b"\n")
        for line in lines:
            emit_json(line.decode(errors="replace"), self._layout.share.number)

    def processEnded(self, reason: Failure) -> None:
        ending: Any = reason.value
        how = (
            f"signal {ending.signal}" if ending.signal else f"status {ending.exitCode}"
        )
        self._on_end(self._layout.share.number, how)
        self.ended.callback(None)

    def signal(self, number: int) -> None:
        with suppress(ProcessExitedAlready):
            self.transport.signalProcess(number)


class Launcher(Service):
    """The parent of the processes of one machine."""

    _log = Logger()

    def __init__(self, reactor: Any, layouts: Sequence[GroupLayout]) -> None:
        self._reactor, self._layouts = reactor, layouts
        self._children: list[GroupChild] = []
        self._has_failed = False

    def startService(self) -> None:
        super().startService()
        self._log.info(
            "node {me} has {groups} groups, and starts a process for each",
            me=self._layouts[0].configuration.me,
            groups=len(self._layouts),
        )
        # Only a running reactor notices that a child has ended.
        self._reactor.callWhenRunning(self._spawn)
        self._reactor.addSystemEventTrigger("after", "shutdown", self._exit)

    def _spawn(self) -> None:
        # The children import what this process does, whatever the directory is now.
        environment = {**os.environ, "PYTHONPATH": _import_path()}
        environment.pop("KVS_SECRET", None)
        command = [sys.executable, "-P", "-c", _PROGRAM]
        files: list[dict[int, object]] = [
            {0: "w", 1: "r", 2: "r"} for _ in self._layouts
        ]
        try:
            with ExitStack() as stack:
                for a, b in combinations(range(len(files)), 2):
                    near, far = map(stack.enter_context, socket.socketpair())
                    files[a][LINK_FD + b] = near.fileno()
                    files[b][LINK_FD + a] = far.fileno()
                for layout, given in zip(self._layouts, files, strict=True):
                    child = GroupChild(layout, self._ended)
                    self._reactor.spawnProcess(
                        child, command[0], command, env=environment, childFDs=given
                    )
                    self._children.append(child)
        except OSError as error:
            self._fail(f"cannot start the process of a group ({error})")

    def _ended(self, group: int, how: str) -> None:
        self._fail(f"the process of group {group} has ended with {how}")

    def _fail(self, cause: str) -> None:
        if self.running and not self._has_failed:
            self._has_failed = True
            self._log.error("{cause}, so this node ends; start it again", cause=cause)
            self._reactor.stop()

    def _signal(self, number: int) -> None:
        for child in self._children:
            child.signal(number)

    def read_again(self) -> None:
        """Let all groups read the files again that may change."""
        self._signal(signal.SIGHUP)

    def hurry(self) -> None:
        """End the drain of all groups now."""
        self._signal(HURRY)

    def stopService(self) -> Deferred[Any]:
        """Stop all groups; fires when their processes have ended."""
        super().stopService()
        # After a failure there is no drain: some keys are missing already.
        self._signal(HURRY if self._has_failed else signal.SIGTERM)
        drain_s = 0.0 if self._has_failed else self._layouts[0].configuration.drain_s
        killing = self._reactor.callLater(
            drain_s + KILL_S, self._signal, signal.SIGKILL
        )
        ended = DeferredList([child.ended for child in self._children])
        return ended.addCallback(lambda _: killing.active() and killing.cancel())

    def _exit(self) -> None:
        if self._has_failed:
            # twistd has no way to end with a status.
            os._exit(1)


def _import_path() -> str:
    package = os.path.dirname(os.path.dirname(os.path.dirname(__file__)))
    places = [place for place in sys.path if os.path.isabs(place)]
    return os.pathsep.join(places if package in places else [package, *places])
