"""A plain SET at another node travels to the primary as a write, not a step (R59)."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred, fail

from tests.support.resp.long_steps import LongStepCase
from twisted_kvs.core.errors import PeerTimedOut
from twisted_kvs.core.messages.forwards import Forward
from twisted_kvs.core.messages.peer import PeerRequest
from twisted_kvs.requests.session.shared_requests import UNSHARED_MAX
from twisted_kvs.requests.write import step_writes


class ForwardedSetTests(LongStepCase):
    """A forwarded SET has the effect that its step would have."""

    def test_no_step(self) -> None:
        """A plain SET runs no step, whether it comes from a replica or a proxy."""
        self.patch(step_writes, "run_steps", lambda *_, **__: self.fail("a step ran"))
        for at, line in enumerate(self.lines):
            self.assertEqual(line.ask("SET", "k", at), "OK")
            self.assertEqual(self.lines[0].ask("GET", "k"), b"%d" % at)

    def test_many_clients(self) -> None:
        """
        The SETs of many clients share a message, even right after those of a lone
        client.
        """
        lines = [self.connect(3) for _ in range(10)]
        for line in lines:
            line.ask("GET", "k")
        lines[0].ask("SET", "k", "alone")
        forwards = self.cluster.network.forwards
        before = sum(forwards.values())
        for line in lines:
            line.send("SET", "k", "together")
        self.assertEqual([line.answer() for line in lines], ["OK"] * 10)
        self.assertEqual(sum(forwards.values()) - before, 2)

    def test_ttl(self) -> None:
        """Neither the sender's clock nor the wait for a silent primary shortens it."""
        ask, injector = self.lines[3].ask, self.simulation.injector
        injector.skew(3, -3)
        ask("SET", "a", "v", "EX", 2)
        self.assertEqual(ask("TTL", "a"), 2)
        injector.skew(3, 0)
        injector.pause(0, 5000)
        ask("SET", "b", "v", "PX", 300, limit_s=4)
        self.assertEqual(ask("GET", "b"), b"v")

    def test_locked_after_a_lost_try(self) -> None:
        """The repeated request waits for the key."""
        self.start_long("SET k new", "SLEEP 1")
        transport = self.node(1).requests.reading.direct_reads.messenger._transport
        ask, losses = transport.ask, [PeerTimedOut("the connection was lost")]

        def lossy(peer: Any, request: PeerRequest, **limits: Any) -> Deferred[Any]:
            if isinstance(request, Forward) and losses:
                return fail(losses.pop())
            return ask(peer, request, **limits)

        self.patch(transport, "ask", lossy)
        self.assertEqual(self.lines[1].ask("SET", "k", "last", limit_s=6), "OK")
        self.assertEqual(losses, [])
        self.assert_everywhere("GET k", b"last")

    def test_locked_key(self) -> None:
        """A SET of a locked key holds up no other SET of a shared request."""
        *others, locked = lines = [self.connect(1) for _ in range(UNSHARED_MAX + 9)]
        for line in lines:
            line.ask("GET", "k")
        self.start_long("SET k new", "SLEEP 3")
        for number, line in enumerate(others):
            line.send("SET", f"other{number}", "v")
        locked.send("SET", "k", "last")
        self.cluster.advance(0.5)
        self.assertEqual([line.received() for line in others], [["OK"]] * len(others))
        self.assertEqual(locked.received(), [])
        self.cluster.advance(4)
        self.assertEqual(locked.received(), ["OK"])
        self.assert_everywhere("GET k", b"last")
