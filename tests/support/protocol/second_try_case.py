"""A cluster in which a proxy sends a write twice."""

from __future__ import annotations

from tests.support.resp.order_case import FailoverCase

PROXY = 3


class SecondTryCase(FailoverCase):
    """A cluster in which no node has started lately."""

    def setUp(self) -> None:
        super().setUp()
        self.cluster.advance(10)

    def mute(self, at: int) -> None:
        """Let a node receive messages, and lose all that it sends."""
        for other in set(range(4)) - {at}:
            self.simulation.injector.cut_one_way(at, other)

    def heal(self) -> None:
        self.simulation.injector.heal()
        self.cluster.advance(6)

    def repeat(self, command: str, *, meanwhile: str) -> object:
        """Let the proxy send a command twice, while the old primary runs another."""
        self.mute(self.first)
        self.lines[PROXY].send(*command.split())
        self.cluster.advance(0.02)
        self.simulation.injector.cut_off(self.first)
        self.lines[self.first].ask(*meanwhile.split())
        self.cluster.advance(6)
        self.heal()
        [reply] = self.lines[PROXY].received()
        return reply
