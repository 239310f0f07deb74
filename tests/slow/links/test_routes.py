"""Head office gives a running shop new addresses and a new CA."""

from __future__ import annotations

import ssl

import trustme

from tests.support.links.chain import RULES
from tests.support.links.route_cases import NEW, OLD, OTHER, RouteCase
from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.errors import BadRequest, StorageFull
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.links.calls.reports import Route
from twisted_kvs.links.ends.reports import LinkReports
from twisted_kvs.links.ends.sealed import SealedStore
from twisted_kvs.links.ends.store import LinkStore
from twisted_kvs.simulation.world.wire import Wire

IDENTITY = "~link:cluster:"


class AddressTests(RouteCase):
    """The shop moves only to an address of the same cluster."""

    def test_move(self) -> None:
        """The shop uses only the new address, also after a restart."""
        self.begin()
        self.wire.hosts[NEW] = self.office
        status = self.announce(NEW)
        self.assertEqual((status.setup, status.last_reason), ("latest", None))
        self.assert_order_arrives(NEW)
        self.wire.requests.clear()
        self.restart_shop()
        self.advance(10)
        self.assertEqual({one.host for one in self.wire.requests}, {NEW})

    def test_failover(self) -> None:
        """The next primary of the shop knows the new address."""
        self.begin(shop_nodes=2)
        self.wire.hosts[NEW] = self.office
        self.announce(NEW)
        self.wire.hosts[OLD] = None
        self.shop.kill(self.shop.nodes()[0])
        self.advance(40)
        self.assert_order_arrives(NEW)

    def test_wrong_address(self) -> None:
        """The shop stays, both ends say why, and a correction reaches it."""
        self.begin()
        status = self.announce(OTHER)
        self.assertEqual(status.setup, "refused")
        for found in status, self.after(0, self.shop):
            self.assertRegex(
                found.setup_reason, f"has stored.*old ones.*{OTHER}:8080: .* refused"
            )
        self.assert_order_arrives(OLD)
        self.assertEqual(self.announce(OLD).setup, "latest")

    def test_impossible_addresses(self) -> None:
        """An address that no socket can have is refused, or is only an obstacle."""
        self.begin()
        for url in "http://[1]", "http://a:65536", "http://a:0":
            self.assertRaises(BadRequest, self.chain.set, office=[url])
        self.chain.set(office=["http://a..b", "http://[::1]", f"https://{'x' * 99}"])
        self.assertNotIn("not answered yet", self.after(20).setup_reason)
        self.assert_order_arrives(OLD)

    def test_dead_address_of_the_file(self) -> None:
        """The shop stays if only a dead address of its file is named."""
        self.begin(OTHER)
        self.assertEqual(self.announce(OTHER).setup, "refused")
        self.assert_order_arrives(OLD)

    def test_copied_keys(self) -> None:
        """A test node gets no token, even with the key that has the identity."""
        self.begin()
        copy = self.wire.hosts[OTHER] = self.chain.start_test_node()
        self.advance(5)
        copy("SET", IDENTITY, self.office("GET", IDENTITY))
        self.assertIn("head office's identity", self.announce(OTHER).setup_reason)
        self.wire.hosts[OLD] = None
        self.shop("LPUSH", "orders", "order")
        self.assertIn("needs a new file", self.after(60, self.shop).setup_reason)
        self.assertEqual(self.hosts_with_token(), {OLD})
        self.assertEqual(self.shop.queue("orders"), [b"order"])

    def test_each_address_proves_itself(self) -> None:
        """The proof of one address does not count for another."""
        self.begin()
        self.wire.hosts |= {NEW: self.office, OTHER: self.chain.start_test_node()}
        status = self.announce(NEW, OTHER)
        self.assertRegex(status.setup_reason, rf"not use all of them \(http://{OTHER}")
        self.wire.hosts[NEW] = None
        self.advance(60)
        self.assertEqual(self.hosts_with_token(), {OLD, NEW})
        self.wire.hosts[OTHER] = self.office
        self.assert_order_arrives(OTHER)
        self.assertEqual(self.after(10).setup, "latest")

    def test_address_that_takes_no_calls(self) -> None:
        """The shop stays if a web server there passes on only the probe."""
        self.begin()
        self.wire.hosts[NEW] = self.office
        self.wire.read_only.add(NEW)
        self.assertIn("forbids the request", self.announce(NEW).setup_reason)
        self.assert_order_arrives(OLD)

    def test_proof_without_an_old_way(self) -> None:
        """A shop that was off while the nodes were replaced finds the new one."""
        self.begin()
        self.announce(NEW)
        self.shop.kill()
        self.wire.hosts |= {OLD: None, NEW: self.office}
        self.shop.start()
        self.assert_order_arrives(NEW)

    def test_missed_change(self) -> None:
        """A shop that has missed a move is pending, and asks for a new file."""
        self.begin()
        self.wire.hosts |= {OLD: None, NEW: self.office}
        self.assertEqual(self.announce(NEW).setup, "pending")
        self.assertIn("needs a new file", self.after(620, self.shop).rules[0].reason)
        self.wire.hosts[OLD] = self.office
        self.assertEqual(self.after(30).setup, "latest")
        self.assert_order_arrives(NEW)

    def test_rate_of_probes(self) -> None:
        """Probes become rare, and frequent again when the shop is cut off."""
        self.begin()
        self.wire.hosts[OTHER] = self.chain.start_test_node()

        def count_probes(seconds: float) -> int:
            self.wire.requests.clear()
            self.advance(seconds)
            return sum(one.host == OTHER for one in self.wire.requests)

        self.announce(OTHER)
        self.advance(100)
        self.assertIn(count_probes(200), range(1, 6))
        self.wire.hosts[OLD] = None
        self.assertIn(count_probes(50), range(6, 21))

    def test_restored_head_office(self) -> None:
        """The identity of a restored head office replaces the one before."""
        self.begin()
        self.announce(NEW)
        self.office.restore()
        self.advance(30)
        self.wire.hosts |= {OLD: None, NEW: self.office}
        self.advance(30)
        self.assertIn(NEW, self.hosts_with_token())

    def test_first_contact_in_a_partition(self) -> None:
        """Afterwards all nodes have one identity, and also prove that of each side."""
        self.begin(office_nodes=2)
        self.chain.cut_line()
        self.advance(1)
        ends = [LinkReports(LinkStore(node)) for node in self.office.nodes()]
        self.wait(ends[0].store.write(Write(IDENTITY)))
        self.advance(5)
        self.chain.machines.network.partition(*([name] for name in self.office.names))
        self.advance(30)
        of_sides = {self.wait(one.identity()) for one in ends}
        self.assertEqual(len(of_sides), 2)
        self.chain.machines.network.heal()
        self.advance(120)
        self.assertEqual(len({self.wait(one.identity()) for one in ends}), 1)
        for one in ends:
            self.assertEqual({*self.wait(one.identities())}, of_sides)


class StoredRouteTests(RouteCase):
    """What the shop keeps of its addresses."""

    def setUp(self) -> None:
        self.begin()
        self.wire.hosts[NEW] = self.office

    def test_no_write_without_a_change(self) -> None:
        """Reports and failed probes write no record of the addresses."""
        self.announce(OTHER)
        before = self.shop("MGET", "~link:route:", "~link:ways:")
        self.advance(60)
        self.assertEqual(self.shop("MGET", "~link:route:", "~link:ways:"), before)
        self.assertNotIn(OTHER.encode(), b"".join(before))

    def test_route_that_is_not_stored(self) -> None:
        """Head office does not count on a route that a restart would lose."""

        async def refuse(*_: object) -> None:
            raise StorageFull("the disk is full")

        full = self.patch(SealedStore, "save", refuse)
        self.assertEqual(self.announce(NEW).setup, "pending")
        full.restore()
        self.assertEqual(self.after(40).setup, "latest")

    def test_imported_records(self) -> None:
        """Records that were made without the link's file do not redirect the token."""
        self.announce(NEW)
        store = LinkStore(self.shop.nodes()[0])
        ways = {"in_file": self.wire.in_file, "routes": [Route((self.url(OTHER),))]}
        self.wait(SealedStore(store, "another file").save("ways", ways))
        self.wire.hosts[OTHER] = self.chain.start_test_node()
        self.restart_shop()
        self.advance(20)
        self.assertEqual(self.hosts_with_token(), {OLD, NEW})

    def test_newer_file(self) -> None:
        """A newer file replaces the addresses that the shop has learned."""
        self.announce(NEW)
        now = self.office.nodes()[0].runtime.wall_us() / 1e6
        self.chain.token = LinkToken.issue(RULES, days=90, now=now)
        self.shop.configure(link_file_id="newer")
        self.restart_shop()
        self.advance(20)
        self.assert_order_arrives(OLD)

    def test_edited_file(self) -> None:
        """An address that an operator writes into the file brings a lost shop back."""
        self.announce(NEW)
        self.wire.hosts = {OLD: None, OTHER: self.office}
        self.wire.in_file = Route((self.url(OTHER),))
        self.restart_shop()
        self.assert_order_arrives(OTHER)


class CertificateTests(RouteCase):
    """The shop uses TLS."""

    scheme = "https"

    def setUp(self) -> None:
        self.old_ca, self.new_ca = trustme.CA(), trustme.CA()
        self.wire = Wire(in_file=Route((self.url(OLD),), _pem(self.old_ca)))
        self.certify(OLD, self.old_ca)
        self.start(wire=self.wire)

    def certify(self, host: str, ca: trustme.CA) -> None:
        """Give an address a new certificate, and end the open connections."""
        context = self.wire.certificates[host] = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        ca.issue_cert(host).configure_cert(context)
        if self.wire.requests:
            self.chain.cut_line()
            self.advance(1)
            self.chain.heal()

    def test_early_ca(self) -> None:
        """The shop keeps the old CA until the certificates change, and no longer."""
        status = self.announce(ca=_pem(self.new_ca))
        self.assertIn("is not from the CA of the link", status.setup_reason)
        self.assert_order_arrives(OLD)
        self.certify(OLD, self.new_ca)
        self.assert_order_arrives(OLD)
        self.assertEqual(self.after(10).setup, "latest")
        self.certify(OLD, self.old_ca)
        self.wire.requests.clear()
        self.assertEqual(self.after(30, self.shop).state, "cut")
        self.assertEqual(self.wire.requests, [])

    def test_new_ca_and_a_wrong_address(self) -> None:
        """The shop finds the old address with the new CA."""
        self.announce(OTHER, ca=_pem(self.new_ca))
        self.certify(OLD, self.new_ca)
        self.assert_order_arrives(OLD)

    def test_new_address_and_a_wrong_ca(self) -> None:
        """The shop finds the new address with the old CA."""
        self.certify(NEW, self.old_ca)
        self.announce(NEW, ca=_pem(self.new_ca))
        self.wire.hosts |= {OLD: None, NEW: self.office}
        self.advance(5)
        self.assert_order_arrives(NEW)

    def test_unknown_certificate(self) -> None:
        """No request goes to an address whose certificate is from another CA."""
        self.wire.hosts[NEW] = self.office
        self.certify(NEW, self.new_ca)
        self.assertIn("is not from the CA of the link", self.announce(NEW).setup_reason)
        self.assertEqual({one.host for one in self.wire.requests}, {OLD})

    def test_no_way_back_to_http(self) -> None:
        """The shop refuses a plain address of the same cluster, and says so."""
        self.wire.hosts[NEW] = self.office
        self.chain.set(office=[f"http://{NEW}:8080"])
        self.assertIn("takes no http address", self.after(20).setup_reason)
        self.wire.hosts[OLD] = None
        self.advance(30)
        self.assertEqual({one.host for one in self.wire.requests}, {OLD})

    def test_from_http_to_https(self) -> None:
        """A shop without TLS gets it with an address and a CA."""
        self.wire.hosts[OTHER] = self.office
        self.wire.in_file = Route((f"http://{OTHER}:8080",))
        self.restart_shop()
        self.assertEqual(self.announce(OLD, ca=_pem(self.old_ca)).setup, "latest")
        self.assert_order_arrives(OLD)


def _pem(ca: trustme.CA) -> str:
    return ca.cert_pem.bytes().decode()
