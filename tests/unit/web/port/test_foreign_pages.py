"""A node without an auth file answers no web page of another site."""

from __future__ import annotations

from tests.support.groups.machines import PORT, Machine, MachinesCase
from twisted_kvs.core.auth.secrets import DEFAULT_SECRET, Secrets
from twisted_kvs.core.causality import Name
from twisted_kvs.peers.envelope import NONCE_BYTES, Signer, peer_path

REBOUND = f"evil.example.com:{PORT}"
FOREIGN = "https://evil.example.com"
READS = "/kv-store/k", "/v1/keys", "/v1/keys/k", "/kvs/status", "/metrics", "/ui"


class ForeignPageTests(MachinesCase):
    """One machine with the key ``k``."""

    groups = 1

    def open(self, **settings: str) -> Machine:
        machine = self.machine(self.groups, **settings)
        self.network.advance(1)
        machine.put("k", "secret")
        return machine

    def test_a_rebound_name_reads_nothing(self) -> None:
        machine = self.open()
        for host in REBOUND, "EVIL.example.com.", "127.0.0.1.evil.com", "localhost.com":
            for path in READS:
                reply = machine.ask("GET", path, Host=host)
                self.assertEqual(reply.status, 403, (host, path))
                self.assertIn("KVS_ALLOWED_HOSTS", reply.fields["msg"])
        same = {"Host": REBOUND, "Origin": f"http://{REBOUND}"}
        for method, path in ("DELETE", "/kv-store/k"), ("POST", "/v1/link"):
            self.assertEqual(machine.ask(method, path, **same).status, 403)
        self.assertEqual(machine.get("k").fields["value"], "secret")

    def test_names_that_no_stranger_can_own(self) -> None:
        machine = self.open(KVS_ALLOWED_HOSTS="Cache.Example.com")
        for host in (
            *("localhost:8083", "127.0.0.1:8083", "[::1]:8080", "203.0.113.9", "kvs1"),
            *("kvs.default.svc:8080", "kvs.default.svc.cluster.local.", "db.internal"),
            "cache.example.com:443",
        ):
            reply = machine.ask("GET", "/kv-store/k", Host=host)
            self.assertEqual(reply.status, 200, host)

    def test_the_name_of_a_member(self) -> None:
        member = f"db2.example.com:{PORT}"
        machine = self.open(VIEW=f"10.0.0.1:{PORT},{member}")
        self.assertEqual(machine.ask("GET", "/ui", Host=member).status, 200)

    def test_a_page_of_another_origin_changes_nothing(self) -> None:
        machine = self.open()
        for origin in FOREIGN, "null", "", "http://10.0.0.1:1":
            for method, path in (
                ("DELETE", "/kv-store/k"),
                ("POST", "/kvs/links/remove"),
            ):
                reply = machine.ask(method, path, Host=machine.name, Origin=origin)
                self.assertEqual(reply.status, 403, origin)
                self.assertIn("KVS_CORS_ORIGINS", reply.fields["msg"])
        self.assertEqual(machine.get("k").fields["value"], "secret")

    def test_own_and_listed_origins(self) -> None:
        """A proxy in front of the node may have replaced ``Host``."""
        machine = self.open(
            KVS_CORS_ORIGINS=FOREIGN, KVS_ALLOWED_HOSTS="ui.example.com"
        )
        for origin in f"http://{machine.name}", FOREIGN, "https://ui.example.com":
            reply = machine.ask("GET", "/kv-store/k", Host=machine.name, Origin=origin)
            self.assertEqual(reply.status, 200, origin)

    def test_balancers_and_shops_use_any_name(self) -> None:
        machine = self.open()
        self.assertEqual(machine.ask("GET", "/health/ready", Host=REBOUND).status, 200)
        for method in "GET", "POST":
            reply = machine.ask(method, "/v1/link", Host=REBOUND)
            self.assertNotIn(b"KVS_ALLOWED_HOSTS", reply.body)


class PeerRouteTests(MachinesCase):
    """Without a secret of the cluster, a page could sign a message as a node does."""

    def test_a_page_is_no_peer(self) -> None:
        """Nodes send no ``Origin``, and a browser adds it to each POST."""
        machine, keys = self.machine(1), Secrets([DEFAULT_SECRET]).peer_keys
        signer = Signer(me=Name("10.0.0.9:1"), boot_id=1, keys=keys)
        envelope, header = signer.sign_request(
            Name(machine.name), b"", nonce=bytes(NONCE_BYTES)
        )
        path = peer_path(envelope.version)
        signed = {"Host": REBOUND, "KVS_Peer": header.decode()}
        self.assertIn("kvs-peer", machine.ask("POST", path, **signed).headers)
        for origin in f"http://{REBOUND}", "null":
            reply = machine.ask("POST", path, Origin=origin, **signed)
            self.assertNotIn("kvs-peer", reply.headers)
            self.assertEqual(reply.status, 403)


class WithGroupsTests(ForeignPageTests):
    """The same at the public port of a machine with groups."""

    groups = 2
