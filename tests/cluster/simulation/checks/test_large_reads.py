"""After a fault, a large HTTP read through a proxy has ten seconds instead of one."""

from __future__ import annotations

from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import Overloaded
from twisted_kvs.core.messages.forwards import Forward
from twisted_kvs.core.settings import Settings
from twisted_kvs.requests.from_peers import forwarded
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.requests.routing.forwarding import Forwarder
from twisted_kvs.simulation.checks.refusals import Requires
from twisted_kvs.simulation.knobs import LARGE_VALUES, turned
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.violation import Violation

PROXY = 1


class LargeReadTests(SynchronousTestCase):
    """The network loses the second try, in which a proxy asks for a large result."""

    def setUp(self) -> None:
        settings = self.enterContext(turned(LARGE_VALUES, Settings()))
        self.simulation = Simulation(settings, nodes=2, k=1, keys=2)
        self.cluster, self.clients = self.simulation.cluster, self.simulation.clients
        self.cluster.advance(2)
        network = self.cluster.network
        self.sends = sends = network.sends

        def lose_second_try(boot_id: int, message: object, request: object) -> None:
            sends(boot_id, message, request)
            is_second = isinstance(message, Forward) and message.options.patient
            network.faults.loss = float(is_second)

        network.sends = lose_second_try

    def assert_waits_ten_seconds(self) -> None:
        self.cluster.advance(9.9)
        self.assertIsNotNone(self.clients.sessions[0].request)
        self.cluster.advance(0.2)
        self.assertEqual(self.simulation.events["answered Overloaded"], 1)

    def assert_has_one_second(self) -> None:
        with self.assertRaisesRegex(Violation, r"no answer from .* in 1\."):
            self.cluster.advance(2)

    def test_large_value(self) -> None:
        self.clients.put_padded(0, 0, 100, 400)
        self.clients.get(0, PROXY, 0)
        self.assert_waits_ten_seconds()

    def test_large_page(self) -> None:
        """The values of a listing count together."""
        for key in range(2):
            self.clients.put_padded(0, key, 100, 200)
        self.clients.list(0, PROXY, 0)
        self.assert_waits_ten_seconds()

    def test_small_value(self) -> None:
        """A replica that calls a small value large gains no time by that."""
        self.patch(forwarded, "_value_bytes", lambda _: 400)
        self.clients.put_padded(0, 0, 100, 10)
        self.clients.put_padded(0, 1, 100, 400)
        self.clients.get(0, PROXY, 0)
        self.assert_has_one_second()

    def test_overwritten_values_do_not_count(self) -> None:
        self.patch(forwarded, "_value_bytes", lambda _: 400)
        for _ in range(4):
            self.clients.put_padded(0, 0, 100, 100)
        self.clients.get(0, PROXY, 0)
        self.assert_has_one_second()

    def test_keys_before_the_cursor_do_not_count(self) -> None:
        self.patch(forwarded, "_value_bytes", lambda _: 400)
        self.clients.put_padded(0, 0, 100, 400)
        self.clients.list(0, PROXY, 1)
        self.assert_has_one_second()

    def test_no_fault(self) -> None:
        """A proxy that holds up a large result by itself gains no time."""
        self.cluster.network.sends = self.sends
        try_replica = Forwarder.try_replica

        async def slowly(
            forwarder: Forwarder, name: Name, request: KeyRequest, limit_s: float
        ) -> object:
            result = await try_replica(forwarder, name, request, limit_s)
            if request.options.attempt.patient:
                await deferLater(self.cluster.clock, 5)
            return result

        self.cluster.advance(10)
        self.clients.put_padded(0, 0, 100, 400)
        self.patch(Forwarder, "try_replica", slowly)
        self.clients.get(0, PROXY, 0)
        self.assert_has_one_second()

    def test_early_refusal(self) -> None:
        """A lost message excuses no refusal before the ten seconds are over."""
        self.clients.put_padded(0, 0, 100, 400)
        sent = self.cluster.clock.seconds()
        self.clients.get(0, PROXY, 0)
        self.cluster.advance(9)
        with self.assertRaisesRegex(Violation, "refused a read"):
            self.simulation.monitor.refusals.check(
                self.simulation.names[PROXY],
                Overloaded("too slow"),
                sent=sent,
                needs=Requires.LARGE_RESULT,
                what="a read",
            )
