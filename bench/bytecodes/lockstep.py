"""
Three real replicas that take turns, by a clock that this process advances.

Left to themselves, nodes race: a commit with an acknowledgement, and two replicas with
each other.  Each outcome takes another way through the code, and some outcomes last,
such as which node is the primary.  A clock that stands still does not prevent that.  So
only one thread of one node runs at a time here, in a fixed order:

- In a *round*, each node that has an event or a timer that is due runs one turn of its
  reactor, and then its other threads.  So a commit and a message each take one round.
- The clock advances only when no node has anything to do.  So no time limit ends
  because the machine is busy.

``node.py`` is the other side, and also fixes what a node draws at random.
``test_a_count_repeats`` fails if chance finds another way in.
"""

from __future__ import annotations

import json
import os
import select
import socket
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

from ..processes import Installation, Node, RunFailed, Sandbox, primary_first, replicas
from ..wire import Address
from .counter import Count
from .node import COUNT, NEXT_TIMER, ORDER, REPORT, START_S, TURN

NODES = 3
TURN_S = 120.0
"""How long a turn may take in real time; the first includes the start of a node."""
ROUNDS_MAX = 100_000
"""At one time of the clock."""
SERVING_S, REPLY_S = 6.0, 30.0
"""By the nodes' clock: for nodes to choose their primary, and for a reply."""


class _Member:
    """A node in lockstep, and the socket to it."""

    def __init__(self, node: Node, seed: str, stack: ExitStack) -> None:
        """Start the node, and wait for the end of its first turn."""
        self.node, self.due_at = node, START_S
        self._socket, theirs = socket.socketpair()
        stack.enter_context(self._socket).settimeout(TURN_S)
        directory = str(node.installation.directory)
        with theirs:
            node.start_as(["-m", "bench.bytecodes.node", directory, seed], theirs)
        _, descriptors, *_ = socket.recv_fds(self._socket, 1, 1)
        if not descriptors:
            raise self._ended()
        [self.epoll] = descriptors
        stack.callback(os.close, self.epoll)
        self._await_turn()

    def take_turn(self, now: float) -> None:
        self._socket.sendall(ORDER.pack(TURN, now))
        self._await_turn()

    def start_counting(self, now: float) -> None:
        self._socket.sendall(ORDER.pack(COUNT, now))

    def counts(self, now: float) -> list[Count]:
        self._socket.sendall(ORDER.pack(REPORT, now))
        with self._socket.makefile("rb") as lines:
            if not (line := lines.readline()):
                raise self._ended()
        return [Count(*fields) for fields in json.loads(line)]

    def _await_turn(self) -> None:
        try:
            message = self._socket.recv(NEXT_TIMER.size)
        except TimeoutError:
            raise RunFailed(
                f"a turn has not ended within {TURN_S:g} s; a thread may wait for "
                "another in a way that node.py does not know:\n"
                + self.node.process.tail()
            ) from None
        if not message:
            raise self._ended()
        [self.due_at] = NEXT_TIMER.unpack(message)

    def _ended(self) -> RunFailed:
        return RunFailed(f"a node has ended:\n{self.node.process.tail()}")


class _ClientSocket(socket.socket):
    """A connection that runs the nodes while it waits for them."""

    def __init__(self, await_data: Callable[[socket.socket], None]) -> None:
        super().__init__()
        self._await_data = await_data

    def recv(self, *arguments: Any) -> bytes:
        self._await_data(self)
        return super().recv(*arguments)

    def recv_into(self, *arguments: Any, **options: Any) -> int:
        self._await_data(self)
        return super().recv_into(*arguments, **options)


class Cluster:
    """Three durable replicas in lockstep; they serve when it is constructed."""

    def __init__(
        self, sandbox: Sandbox, installation: Installation, stack: ExitStack
    ) -> None:
        """:param stack: closes the descriptors that lead to the nodes."""
        self.now = START_S
        # One after the other: a node connects to its peers in its first turn, and would
        # find them listening or not.
        self._members = [
            _Member(node, str(number), stack)
            for number, node in enumerate(_replicas(sandbox, installation))
        ]
        self.run_until(START_S + SERVING_S)
        self.nodes = primary_first([one.node for one in self._members], self.connect)
        """The primary first."""
        self._members.sort(key=lambda member: self.nodes.index(member.node))

    def connect(self, address: Address, timeout_s: float) -> socket.socket:
        """Return a connection that runs the nodes while it waits for their answer."""
        connection = _ClientSocket(self._await_data)
        connection.settimeout(timeout_s)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.connect(address)
        return connection

    def run_until(self, end: float) -> None:
        """Advance the clock from timer to timer, and let the nodes do their work."""
        self._run_rounds()
        while self.now < end:
            self.now = min(end, *(member.due_at for member in self._members))
            self._run_rounds()

    def start_counting(self) -> None:
        for member in self._members:
            member.start_counting(self.now)

    def counts(self) -> list[list[Count]]:
        """Stop counting; return the counts of each of ``nodes``."""
        return [member.counts(self.now) for member in self._members]

    def _await_data(self, connection: socket.socket) -> None:
        deadline = self.now + REPLY_S
        self._run_rounds()
        while not select.select([connection], [], [], 0)[0]:
            if self.now >= deadline:
                raise RunFailed(f"no reply within {REPLY_S:g} s of the nodes' clock")
            self.run_until(min(deadline, *(one.due_at for one in self._members)))

    def _run_rounds(self) -> None:
        epolls = [member.epoll for member in self._members]
        for _ in range(ROUNDS_MAX):
            ready = select.select(epolls, [], [], 0)[0]
            busy = [
                x for x in self._members if x.epoll in ready or x.due_at <= self.now
            ]
            if not busy:
                return
            for member in busy:
                member.take_turn(self.now)
        raise RunFailed(f"the nodes are still busy after {ROUNDS_MAX} rounds")


def _replicas(sandbox: Sandbox, installation: Installation) -> list[Node]:
    settings = {
        # It decides the order of each set of texts.
        "PYTHONHASHSEED": "0",
        # Else each node of a release would compile all modules anew.
        "PYTHONDONTWRITEBYTECODE": "",
    }
    return replicas(sandbox, NODES, settings=settings, installation=installation)
