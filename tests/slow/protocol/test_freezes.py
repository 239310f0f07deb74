"""R13: a resumed virtual machine does not apply old requests over newer writes."""

from __future__ import annotations

from tests.support.protocol.second_try_case import PROXY, SecondTryCase
from twisted_kvs.core.errors import Overloaded
from twisted_kvs.core.messages.forwards import Forward
from twisted_kvs.core.messages.peer import Refused
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.web.answers import Answers


class FreezeTests(SecondTryCase):
    """A client's write waits at a machine whose clocks stand still."""

    def freeze(self, at: int) -> None:
        """Pause a machine for 5 s, while a client writes at another node."""
        self.cluster.pause(self.process(at), frozen=True)
        self.cluster.advance(5)
        self.lines[(at + 1) % 3].ask("SET", "k", "new")
        self.cluster.advance(0.1)
        self.cluster.resume(self.process(at))

    def assert_new(self) -> None:
        self.cluster.advance(4)
        values = [self.connect(at).ask("GET", "k") for at in range(4)]
        self.assertEqual(values, [b"new"] * 4)

    def test_redis_write(self) -> None:
        for at in PROXY, self.other:
            self.freeze(at)
            self.lines[at].send("SET", "k", "old")
            self.assert_new()
            self.assertNotIn("OK", self.lines[at].received())
            self.assertEqual(self.connect(at).ask("SET", "k", "next"), "OK")

    def test_put(self) -> None:
        self.freeze(PROXY)
        answer = Answers(self.node(PROXY)).put("k", b'"old"', EMPTY_PAYLOAD)
        self.assert_new()
        self.failureResultOf(answer, Overloaded)

    def test_a_large_write_may_take_its_time_on_a_slow_line(self) -> None:
        """The receiver takes this write for one that has travelled for 10 s."""
        node = self.node(self.first)
        for size, is_refused in (100, True), (2**20, False):
            forward = Forward(
                operation=Operation.PUT,
                writes=(Write("k", b'"%b"' % (b"x" * size)),),
                vector={},
                lamport=0,
                upto={},
                budget_ms=60_000,
                late_after_ms=node.runtime.freezes.uptime_ms() - 6000,
            )
            proxy = self.node(PROXY)
            answering = node.answer_peer(proxy.me, proxy.runtime.boot_id, forward)
            answer = self.cluster.wait(answering)
            self.assertEqual(isinstance(answer, Refused), is_refused)

    def test_a_wall_clock_that_jumps_is_no_pause(self) -> None:
        self.simulation.injector.skew(self.first, 3600)
        self.assertEqual(self.lines[PROXY].ask("SET", "k", "v"), "OK")
        self.cluster.advance(2)
        self.assertEqual(self.everywhere("SET", "k", "v"), ["OK"] * 4)

    def test_the_pause_of_another_machine_closes_no_connection(self) -> None:
        self.freeze(self.other)
        self.cluster.advance(3)
        self.assertEqual(self.lines[PROXY].ask("SET", "k", "v"), "OK")
