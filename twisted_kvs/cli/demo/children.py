"""Nodes that run as child processes of a command."""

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

_OURS = (
    *("K", "VIEW", "IPPORT", "KVS_LISTEN", "KVS_REDIS_LISTEN"),
    *("KVS_DATA_DIR", "KVS_DRAIN_S", "KVS_REDIS_ANNOUNCE", "KVS_GROUPS"),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodePlan:
    """How one node is started."""

    number: int
    """Its ``node_id`` in answers."""
    name: str
    port: int
    redis_port: int
    settings: Mapping[str, str]
    """Its part of the environment."""
    log: Path


class Spawn(Protocol):
    """Starts the process of a node; ``spawn_with`` makes one."""

    def __call__(self, protocol: ProcessProtocol, node: NodePlan) -> IProcessTransport:
        """Start it, its output in the node's log."""


def spawn_with(reactor: object, environ: Mapping[str, str]) -> Spawn:
    """
    Start processes by a reactor.

    :param environ: what nodes inherit, save what the demo itself sets.
    """
    inherited = {key: value for key, value in environ.items() if key not in _OURS}
    arguments = [sys.executable, "-m", "twisted_kvs.cli.demo.node"]

    def spawn(protocol: ProcessProtocol, node: NodePlan) -> IProcessTransport:
        with open(node.log, "ab") as log:
            # Straight into the file: a node must not die of a demo that reads no more.
            return reactor.spawnProcess(  # type: ignore[attr-defined, no-any-return] # IReactorProcess
                protocol,
                arguments[0],
                arguments,
                env=inherited | dict(node.settings),
                childFDs={0: "w", 1: log.fileno(), 2: log.fileno()},
            )

    return spawn


class Child(ProcessProtocol):
    """The process of one node."""

    def __init__(self, node: NodePlan, ended: Callable[[Child], object]) -> None:
        """:param ended: called once, when it has ended."""
        self.node = node
        self.alive = True
        self.condemned = False
        """Whether an order has killed it, which reports its end, too."""
        self.end = ""
        """Says how it ended."""
        self.gone: Deferred[None] = Deferred()
        """Fires when the process has ended."""
        self._ended = ended

    def processEnded(self, reason: Failure) -> None:
        self.alive = False
        signal = getattr(reason.value, "signal", None)
        if signal is not None:
            how = f"killed by signal {signal}"
        else:
            how = f"ended with status {getattr(reason.value, 'exitCode', 'unknown')}"
        self.end = f"node {self.node.number} is gone: {how}"
        self._ended(self)
        self.gone.callback(None)

    def signal(self, name: str) -> None:
        if self.alive and self.transport is not None:
            with suppress(ProcessExitedAlready):
                self.transport.signalProcess(name)

    def kill(self) -> None:
        """End it at once, by order."""
        self.condemned = True
        self.signal("KILL")

    def cut_off(self, peers: Iterable[str]) -> None:
        """Cut the node off from these peers, and from no others."""
        if self.transport is not None:
            # Its input may be closed a moment before its end is known.
            with suppress(KeyError):
                self.transport.writeToChild(0, f"{' '.join(peers)}\n".encode())
