"""A node answers only at the address of its IPPORT, and at loopback."""

from __future__ import annotations

from functools import partial

from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from tests.support.groups.machines import REDIS_PORT, MachinesCase
from tests.support.startup import configured
from twisted_kvs import tap
from twisted_kvs.core.causality import Name
from twisted_kvs.service import listening
from twisted_kvs.service.own_addresses import OwnAddresses, find_own

PRIVATE, PUBLIC = "10.0.0.21", "198.51.100.1"
BOTH = {"KVS_LISTEN", "KVS_REDIS_LISTEN"}


class AddressTests(SynchronousTestCase):
    """A machine with a private and a public address."""

    def setUp(self) -> None:
        self.own = {PRIVATE}
        self.start()

    def start(self) -> None:
        self.addresses = OwnAddresses(Name("db1:8080"), lambda _: {*self.own})

    def refusal(self, local: str) -> str:
        return str(self.addresses.refusal("KVS_LISTEN", local, 8080) or "")

    def test_only_the_named_one(self) -> None:
        for local in PRIVATE, f"::ffff:{PRIVATE}", "127.0.0.1", "::1":
            self.assertEqual(self.refusal(local), "")
        for local in PUBLIC, f"::ffff:{PUBLIC}":
            self.assertIn("set KVS_LISTEN=0.0.0.0:8080", self.refusal(local))
        self.assertIn("set KVS_LISTEN=[::]:8080", self.refusal("fe80::1%eth0"))

    def test_an_address_that_comes_late_and_goes(self) -> None:
        self.own = set()
        self.start()
        self.assertEqual(self.refusal(PUBLIC), "")  # As behind NAT.
        for self.own in {PRIVATE}, set():
            self.addresses.update()
            self.assertNotEqual(self.refusal(PUBLIC), "")

    def test_addresses_of_others_and_loopback_say_nothing(self) -> None:
        self.assertEqual([find_own(PUBLIC), find_own("127.0.1.1")], [set(), set()])


class PortTests(SynchronousTestCase):
    """Which ports are restricted."""

    def unnamed(self, **settings: str) -> frozenset[str]:
        usual = {"IPPORT": f"{PRIVATE}:8080", "KVS_REDIS_LISTEN": "6379"}
        return listening.find_unnamed(configured(**usual | settings))

    def test_those_without_an_address(self) -> None:
        self.assertEqual(self.unnamed(), BOTH)
        self.assertEqual(self.unnamed(KVS_LISTEN="9000"), BOTH)
        self.assertEqual(self.unnamed(KVS_LISTEN=":9000"), {"KVS_REDIS_LISTEN"})
        self.assertEqual(self.unnamed(KVS_REDIS_LISTEN="tcp:6379"), {"KVS_LISTEN"})

    def test_the_image_only_in_the_network_of_the_host(self) -> None:
        for has_card, unnamed in (False, set()), (True, BOTH):
            self.patch(listening, "_has_network_card", has_card.__bool__)
            self.assertEqual(self.unnamed(KVS_LISTEN="container"), unnamed)


class RefusalTests(MachinesCase):
    """Clients that arrive at another address of the machine."""

    def test_both_ports_name_their_setting(self) -> None:
        self.patch(tap, "find_unnamed", lambda _: BOTH)
        self.patch(tap, "OwnAddresses", partial(OwnAddresses, find=lambda _: {PRIVATE}))
        machine = self.machine(1, PUBLIC)
        with capturedLogs() as events:
            for path in "/kv-store/k", "/health/live", "/metrics":
                reply = machine.ask("GET", path)
                self.assertEqual(reply.status, 403)
                self.assertIn("KVS_LISTEN=0.0.0.0", reply.fields["msg"])
        self.assertEqual(sum("KVS_LISTEN" in e.get("reason", "") for e in events), 1)
        client = machine.connect(REDIS_PORT)
        client.transport.write(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n")
        self.network.advance(0.1)
        self.assertRegex(client.data, rb"^-DENIED .*KVS_REDIS_LISTEN=\S*\r\n$")
        self.assertTrue(client.is_closed)
