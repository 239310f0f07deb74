"""Redis clients of machines in memory."""

from __future__ import annotations

from typing import Any

from twisted_kvs.node import Node
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    encode_command,
    read_reply,
)

from .machines import REDIS_PORT, Machine, MachinesCase

Word = str | bytes | int


class GroupClient:
    """A connection to the Redis port of one group."""

    def __init__(self, machine: Machine, group: int = 0) -> None:
        self._network, self._at = machine.network, 0
        self._end = machine.connect(REDIS_PORT + group)

    @property
    def node(self) -> Node:
        """The node at the other end."""
        found: Node = self._end.transport.other.protocol.client.shared.node
        return found

    def received(self) -> list[Any]:
        """Return the replies that came since the last call; errors as "-TEXT"."""
        replies = []
        while self._at < len(self._end.data):
            reply, self._at = read_reply(self._end.data, self._at)
            replies.append(f"-{reply}" if isinstance(reply, RefusedCommand) else reply)
        return replies

    def send(self, *commands: list[Any]) -> None:
        """Send commands together, and return at once."""
        self._end.transport.write(b"".join(encode_command(*one) for one in commands))
        self._network.flush()

    def pipeline(self, *commands: list[Any], limit_s: float = 1.0) -> list[Any]:
        """Send commands together, and wait for their replies."""
        self.send(*commands)
        replies, until = self.received(), self._network.seconds() + limit_s
        while len(replies) < len(commands):
            assert self._network.seconds() < until, f"{replies} for {commands}"
            self._network.advance(0.01)
            replies += self.received()
        return replies

    def ask(self, *words: Word, limit_s: float = 1.0) -> Any:
        [reply] = self.pipeline([*words], limit_s=limit_s)
        return reply


class GroupClientsCase(MachinesCase):
    """A test with Redis clients."""

    def alone(self, groups: int, **settings: str) -> Machine:
        """Start a machine that is a cluster of its own."""
        [machine] = self.cluster(1, groups, k=1, **settings)
        return machine
