"""A simulated cluster for tests of speculative pushes."""

from __future__ import annotations

from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, ensureDeferred

from tests.support.resp.order_case import FailoverCase
from twisted_kvs.core.messages.peer import Push, SpeculativePush
from twisted_kvs.simulation.world import disk


class SpeculationCase(FailoverCase):
    """Node 0 is the primary."""

    def setUp(self) -> None:
        self.patch(disk, "EARLY_EVERY", 2**30)  # Each commit is written at its end.
        self.begin(id_keys=("id",), majority_keys=("lock",))
        self.lines[0].ask("SET", "k", "old")
        self.cluster.advance(2)
        self.pushes: list[Push] = []
        self.patch(
            self.cluster.network,
            "sends",
            partial(self.note, self.cluster.network.sends),
        )

    def note(self, check: Any, boot_id: int, message: object, request: object) -> None:
        check(boot_id, message, request)
        if isinstance(message, Push):
            self.pushes.append(message)

    def speculative(self) -> list[Push]:
        return [one for one in self.pushes if isinstance(one, SpeculativePush)]

    def slow_down(self, *nodes: int, seconds: float = 0.04) -> None:
        for at in nodes:
            self.process(at).disk.delay_s = seconds, seconds

    def hold_back(self) -> None:
        """Let the pushes of node 0 stay on their way."""
        send = self.node(0).replication.messenger.send

        def held(peer: Any, request: Any, **limits: float) -> Deferred[Any]:
            if not isinstance(request, Push):
                return send(peer, request, **limits)
            self.pushes.append(request)
            return Deferred()

        self.patch(self.node(0).replication.messenger, "send", held)

    def deliver(self, push: Push, at: int) -> None:
        assert isinstance(push, SpeculativePush)
        receiver = self.node(at).replication.push_receiver
        answering = receiver.answer_speculative(self.names[0], push, is_welcome=True)
        self.cluster.wait(ensureDeferred(answering))
