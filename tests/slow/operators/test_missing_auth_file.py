"""No member is a way around the tokens that the cluster asks for."""

from __future__ import annotations

from pathlib import Path

from tests.support.groups.machines import PORT, REDIS_PORT, Machine, MachinesCase
from twisted_kvs.operators import missing_auth_file

VIEW = ",".join(f"10.0.0.{n}:{PORT}" for n in (1, 2, 3))


class AuthCase(MachinesCase):
    """Machines, some of which have an auth file."""

    def setUp(self) -> None:
        super().setUp()
        self.auth = Path(self.mktemp())
        self.auth.write_text("a" * 40)

    def member(self, number: int, *, has_file: bool) -> Machine:
        more = {"KVS_AUTH_FILE": str(self.auth)} if has_file else {}
        return self.machine(1, f"10.0.0.{number}", VIEW=VIEW, KVS_SECRET="s", **more)

    def ping(self, machine: Machine) -> bytes:
        client = machine.connect(REDIS_PORT)
        client.transport.write(b"PING\r\n")
        self.network.advance(0.01)
        return client.data


class MissingFileTests(AuthCase):
    """Three members."""

    def assert_closed(self, machine: Machine) -> None:
        for path in "/kv-store/k", "/v1/keys", "/kvs/status", "/health/ready":
            reply = machine.ask("GET", path)
            self.assertEqual(reply.status, 503, path)
            self.assertIn(b"KVS_AUTH_FILE", reply.body)
        self.assertRegex(self.ping(machine), b"^-DENIED .*KVS_AUTH_FILE")
        self.assertEqual(machine.ask("GET", "/health/live").status, 200)

    def test_a_member_that_starts_without_it(self) -> None:
        self.member(1, has_file=True), self.member(2, has_file=True)
        forgotten = self.member(3, has_file=False)
        self.network.advance(1)
        self.assert_closed(forgotten)

    def test_two_do_not_keep_each_other_open(self) -> None:
        _, *forgotten = [self.member(n, has_file=n == 1) for n in (1, 2, 3)]
        self.network.advance(2)
        for machine in forgotten:
            self.assert_closed(machine)

    def test_tokens_are_added_one_restart_after_the_other(self) -> None:
        """The last member serves meanwhile, but not for ever."""
        self.patch(missing_auth_file, "ROLL_OUT_S", 30)
        *first, last = [self.member(n, has_file=False) for n in (1, 2, 3)]
        self.network.advance(2)
        for number, machine in enumerate(first, 1):
            machine.stop()
            self.member(number, has_file=True)
            self.network.advance(5)
        self.assertEqual(last.put("k").status, 201)
        idle, stream = last.connect(REDIS_PORT), last.send("GET", "/v1/watch")
        self.assertEqual(self.ping(last), b"+PONG\r\n")
        self.network.advance(30)
        self.assert_closed(last)
        self.assertEqual([idle.is_closed, stream.is_closed], [True, True])


class PublicSecretTests(AuthCase):
    """With the public secret, any node could join and read everything."""

    def test_a_single_node_admits_no_other(self) -> None:
        locked = self.machine(1, KVS_AUTH_FILE=str(self.auth))
        stranger = self.machine(1, KVS_JOIN=locked.name)
        self.network.advance(10)
        self.assertEqual(locked.ask("GET", "/health/ready").status, 200)
        self.assertEqual(stranger.ask("GET", "/health/ready").status, 503)

    def test_a_member_does_not_start(self) -> None:
        for cluster in {"VIEW": VIEW}, {"KVS_JOIN": VIEW}:
            with self.assertRaises(SystemExit) as raised:
                self.machine(1, "10.0.0.1", KVS_AUTH_FILE=str(self.auth), **cluster)
            self.assertIn("KVS_SECRET_FILE", str(raised.exception))

    def test_a_cluster_on_its_way_to_a_secret_starts(self) -> None:
        secrets = Path(self.mktemp())
        secrets.write_text("default\nnew\n")
        files = {"KVS_AUTH_FILE": str(self.auth), "KVS_SECRET_FILE": str(secrets)}
        for machine in self.cluster(2, 1, 2, **files):
            self.assertEqual(machine.ask("GET", "/health/ready").status, 200)
