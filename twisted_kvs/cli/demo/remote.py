"""
Runs a demo in a child process, for a program that must not run a reactor.

The child is ``controller.py``.  It gets a ``Layout`` as its argument.  Its standard
input and output are a socket, which carries lines: an order with a number in front, and
then the ``Answer`` with that number.  When the socket closes, the child kills the nodes
and removes their directory.  So nothing stays, even if this process is killed.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress

import msgspec

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.keys.link_rules import LinkRules

ANSWER_S = 60.0
"""How long the child may take for an order; generous, for a busy machine."""
END_S = 10.0
"""How long the child may take to end, before it is killed with its nodes."""


class Layout(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes to start; the fields are those of ``DemoPlan``."""

    nodes: int
    replicas: int = 1
    shops: tuple[LinkRules, ...] = ()
    is_in_memory: bool = False
    settings: dict[str, str]
    """Further environment variables of each node."""


class Place(msgspec.Struct, frozen=True, kw_only=True):
    """Where a node listens and logs."""

    host: str
    port: int
    redis_port: int
    log: str


class Answer(msgspec.Struct, frozen=True, kw_only=True):
    """The state of the demo after an order; the start counts as order 0."""

    number: int
    error: str = ""
    running: list[int] = []
    places: list[Place] = []


class RemoteDemo:
    """The child process that runs a demo, from its start until ``close``."""

    def __init__(self, layout: Layout) -> None:
        """
        Start the demo; its nodes do not answer yet when this returns.

        :raises BadConfiguration: if the nodes cannot have these settings.
        """
        self.places: Sequence[Place] = ()
        self._number = 0
        module = f"{__package__}.controller"
        self._socket, theirs = socket.socketpair()
        self._socket.settimeout(ANSWER_S)
        self._lines = self._socket.makefile("rb")
        with theirs:
            self._process = subprocess.Popen(  # noqa: S603 - our own program
                [sys.executable, "-m", module, msgspec.json.encode(layout)],
                stdin=theirs.fileno(),
                stdout=theirs.fileno(),
                # Modules in the application's directory must not hide those of a node.
                env=os.environ | {"PYTHONSAFEPATH": "1"},
                # It must outlive a kill of this process group, to clean up.
                process_group=0,
            )
        try:
            self.places = self._receive().places
        except BaseException:
            self.close()
            raise

    def order(self, text: str) -> list[int]:
        """
        Carry out ``state``, ``reset``, or an order of ``Demo``.

        :returns: the numbers of the nodes that run.
        :raises BadConfiguration: if the demo refuses the order.
        :raises OSError: if the child has ended, or is silent.
        """
        self._number += 1
        self._socket.sendall(f"{self._number} {text}\n".encode())
        return self._receive().running

    def _receive(self) -> Answer:
        for line in self._lines:
            answer = msgspec.json.decode(line, type=Answer)
            # An interrupted order, as at the timeout of a test, has left its answer.
            if answer.number != self._number:
                continue
            if answer.error:
                raise BadConfiguration(answer.error)
            return answer
        raise ConnectionError("it has ended; see its standard error")

    def close(self) -> None:
        """End the child and its nodes, and remove their directory."""
        # To close the socket is not enough: a fork of this process may have it, too.
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(END_S)
        self._lines.close()
        self._socket.close()
        if self._process.returncode != 0:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            for place in self.places[:1]:
                shutil.rmtree(os.path.dirname(place.log), ignore_errors=True)
