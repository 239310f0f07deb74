"""The child processes in which ``kvs demo`` runs its nodes."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from twisted.internet.defer import (
    Deferred,
)
from twisted.internet.error import ProcessExitedAlready
from twisted.internet.interfaces import IProcessTransport
from twisted.internet.protocol import ProcessProtocol
from twisted.python.failure import Failure

from twisted_kvs.runtime.waiters import Waiters

DISTANT = "DEMO_DISTANT_PEERS"
"""The environment variable that lists the peers at the other site.  A node delays its
messages to them."""
ROUND_TRIP_S = 0.08
"""The simulated round trip between the two sites."""
RESET = "reset"
"""The line of input that makes a node replace itself by a new one."""
RESET_FD = 3
"""A node writes a byte to this file descriptor after each reset."""
SET_BY_DEMO = (
    *("K", "VIEW", "IPPORT", "KVS_LISTEN", "KVS_REDIS_LISTEN"),
    *("KVS_DATA_DIR", "KVS_DRAIN_S", "KVS_REDIS_ANNOUNCE", "KVS_GROUPS"),
    *("KVS_SITE", "KVS_LINK", DISTANT),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodePlan:
    """The name, ports, settings and log file with which the demo starts one node."""

    number: int
    """The ``node_id`` in the node's HTTP answers."""
    name: str
    port: int
    redis_port: int
    settings: Mapping[str, str]
    """Environment variables."""
    log: Path

    @property
    def site(self) -> str:
        """The node's site; empty if it has none."""
        return self.settings.get("KVS_SITE", "")

    @property
    def shop(self) -> str:
        """The name of the node's shop; empty if the node is no shop."""
        return Path(self.settings.get("KVS_LINK", "")).stem


class Spawn(Protocol):
    """A function that starts the process of a demo node; ``spawn_with`` makes one."""

    def __call__(self, protocol: ProcessProtocol, node: NodePlan) -> IProcessTransport:
        """Start the process, with its output in the node's log file."""


def spawn_with(reactor: object, environ: Mapping[str, str]) -> Spawn:
    """
    Return a function that starts the processes of demo nodes with a reactor.

    :param environ: the environment that nodes inherit, except what the demo itself
        sets.
    """
    inherited = {key: value for key, value in environ.items() if key not in SET_BY_DEMO}
    arguments = [sys.executable, "-m", "twisted_kvs.cli.demo.node"]

    def spawn(protocol: ProcessProtocol, node: NodePlan) -> IProcessTransport:
        with open(node.log, "ab") as log:
            # Log to a file, not a pipe: a node must not die if the demo stops reading.
            return reactor.spawnProcess(  # type: ignore[attr-defined, no-any-return] # IReactorProcess
                protocol,
                arguments[0],
                arguments,
                env=inherited | dict(node.settings),
                childFDs={0: "w", 1: log.fileno(), 2: log.fileno(), RESET_FD: "r"},
            )

    return spawn


class Child(ProcessProtocol):
    """The child process of one demo node, which can be killed or partitioned."""

    def __init__(self, node: NodePlan, on_exit: Callable[[Child], object]) -> None:
        """:param on_exit: called once, when the node's process has ended."""
        self.node = node
        self.alive = True
        self.is_killed = False
        """Whether the user's ``kill`` has ended the node, so that it is no crash."""
        self.end = ""
        """A message that says how the node's process has ended; empty until then."""
        self.gone: Deferred[None] = Deferred()
        """Fires when the process has ended."""
        self._on_exit = on_exit
        self._resets = Waiters[None]()

    def childDataReceived(self, childFD: int, data: bytes) -> None:
        self._resets.wake(None)

    def processEnded(self, reason: Failure) -> None:
        self.alive = False
        signal = getattr(reason.value, "signal", None)
        if signal is not None:
            how = f"killed by signal {signal}"
        else:
            how = f"ended with status {getattr(reason.value, 'exitCode', 'unknown')}"
        self.end = f"node {self.node.number} is gone: {how}"
        self._on_exit(self)
        self.gone.callback(None)
        self._resets.wake(None)

    def signal(self, name: str) -> None:
        if self.alive and self.transport is not None:
            with suppress(ProcessExitedAlready):
                self.transport.signalProcess(name)

    def kill(self) -> None:
        """Send SIGKILL, at the user's order."""
        self.is_killed = True
        self.signal("KILL")

    def cut_off(self, peers: Iterable[str]) -> None:
        """Partition the node from exactly these peers; an empty list heals it."""
        self._send(" ".join(peers))

    async def reset(self) -> None:
        """Wait until the process has replaced its node by a new one, or has ended."""
        if self.alive:
            self._send(RESET)
            await self._resets.wait()

    def _send(self, line: str) -> None:
        if self.transport is not None:
            # Ignore a closed pipe: it may close just before the exit is reported.
            with suppress(KeyError):
                self.transport.writeToChild(0, f"{line}\n".encode())
