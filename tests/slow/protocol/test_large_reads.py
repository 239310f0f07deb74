"""A large read through a proxy outlasts the replica that gets its second try."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.support.resp.order_case import FailoverCase
from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.forwards import Forward, Forwarded
from twisted_kvs.core.messages.peer import NOT_SERVING, Refused
from twisted_kvs.core.settings import Settings
from twisted_kvs.requests.from_peers.forwarded import ForwardedRequests
from twisted_kvs.simulation.knobs import LARGE_VALUES, turned
from twisted_kvs.simulation.simulation import Simulation

PROXY = 3
KEYS = [f"k{number}" for number in range(6)]
VALUE = "v" * 900_000


def disturb(
    case: SynchronousTestCase,
    simulation: Simulation,
    fault: Callable[[int], object],
    *,
    takes_s: float = 0.01,
) -> list[int]:
    """
    Let a fault hit the first replica that gets a second try; return the list in which
    all replicas that get one are recorded.

    :param fault: gets the replica's number.  If it returns a refusal, that is sent.
    :param takes_s: how long that replica needs for its answer.
    """
    asked: list[int] = []
    answer, clock = ForwardedRequests.answer, simulation.cluster.clock

    async def disturbed(
        self: ForwardedRequests,
        sender: Name,
        forward: Forward,
        left: Callable[[], bool],
    ) -> Forwarded | Refused:
        if forward.options.patient:
            asked.append(simulation.names.index(self.members.me))
            if len(asked) == 1:
                outcome = await deferLater(clock, 0, fault, asked[0])
                if isinstance(outcome, Refused):
                    return outcome
                await deferLater(self.runtime.clock, takes_s)
        return await answer(self, sender, forward, left)

    case.patch(ForwardedRequests, "answer", disturbed)
    return asked


class HttpTests(SynchronousTestCase):
    """Three replicas and a proxy.  The simulator checks the answers."""

    def setUp(self) -> None:
        settings = self.enterContext(turned(LARGE_VALUES, Settings()))
        self.simulation = Simulation(settings, nodes=4, k=3, keys=2)
        self.injector = self.simulation.injector
        self.simulation.cluster.advance(3)
        self.simulation.clients.put_padded(0, 0, 100, 400)
        self.simulation.cluster.advance(1)

    def assert_reads(self, fault: Callable[[int], object], within_s: float) -> None:
        simulation = self.simulation
        asked = disturb(self, simulation, fault)
        simulation.clients.get(0, PROXY, 0)
        simulation.cluster.advance(within_s)
        self.assertIsNone(simulation.clients.sessions[0].request)
        self.assertEqual(simulation.events["answered Overloaded"], 0)
        self.assertEqual(len(asked), 2)

    def test_killed(self) -> None:
        self.assert_reads(self.injector.kill, 0.5)

    def test_paused(self) -> None:
        """The proxy goes on as soon as it believes the replica dead."""
        self.assert_reads(lambda at: self.injector.pause(at, 15_000), 3.5)

    def test_refused(self) -> None:
        self.assert_reads(lambda _: Refused(NOT_SERVING, "not serving"), 0.5)


class RedisTests(FailoverCase):
    """A client of the proxy reads 5.4 MB with one ``MGET``."""

    def setUp(self) -> None:
        super().setUp()
        self.injector = self.simulation.injector
        for key in KEYS:
            self.lines[0].ask("SET", key, VALUE, limit_s=5)
        self.cluster.advance(1)

    def assert_reads(self, within_s: float) -> None:
        reply = self.lines[PROXY].ask("MGET", *KEYS, limit_s=within_s)
        self.assertTrue(reply == [VALUE.encode()] * len(KEYS), repr(reply)[:100])

    def test_killed(self) -> None:
        asked = disturb(self, self.simulation, self.injector.kill)
        self.assert_reads(0.5)
        self.assertEqual(len(asked), 2)

    def test_paused(self) -> None:
        disturb(self, self.simulation, lambda at: self.injector.pause(at, 15_000))
        self.assert_reads(3.5)

    def test_paused_replica_is_the_last(self) -> None:
        """The answer of a replica that was believed dead still counts."""

        def leave_alone(at: int) -> None:
            self.injector.pause(at, 5000)
            for other in {0, 1, 2} - {at}:
                self.injector.kill(other)

        disturb(self, self.simulation, leave_alone)
        self.assert_reads(6)

    def test_slow_read_runs_once(self) -> None:
        asked = disturb(self, self.simulation, lambda _: None, takes_s=11)
        reply = self.lines[PROXY].ask("MGET", *KEYS, limit_s=10.5)
        self.assertIn("TRYAGAIN", str(reply)[:100])
        self.assertEqual(len(asked), 1)
