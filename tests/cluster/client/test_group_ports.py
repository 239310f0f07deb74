"""The clients with machines that have groups, in memory."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from tests.support.client.memory import (
    AgentInMemory,
    AsyncInMemory,
    InMemory,
    TwistedInMemory,
    World,
)
from tests.support.client.scripted_node import ScriptedNode
from tests.support.client.session_case import response
from tests.support.groups.machines import PORT, ListeningNetwork, MachinesCase, key_in
from tests.support.startup import configured
from tests.support.web.fakes import gate_of
from twisted_kvs.client import BadRequest, Unanswered
from twisted_kvs.client.backup import export, load
from twisted_kvs.client.connections.group_ports import AVOID_S, PROBE_S, GroupPorts
from twisted_kvs.client.protocol.session import ANSWER_S, PAYLOAD_HEADER_BYTES_MAX
from twisted_kvs.core.causality import Actor
from twisted_kvs.core.payload import Payload, PayloadCodec
from twisted_kvs.core.settings import Settings
from twisted_kvs.limits.admission import PortState
from twisted_kvs.web.port.http_port import HttpPort

HOST, SECOND = "10.0.0.1", "10.0.0.2"
KEY = key_in(1, 2)
OWN = PORT + 2
"""The own port of its group."""


class MachinesWorld(World, ListeningNetwork):
    """A network for clients and machines."""


class GroupsCase(MachinesCase):
    """Machines, and clients of one kind."""

    kinds = InMemory

    def setUp(self) -> None:
        super().setUp()
        self.network = self.world = MachinesWorld()
        self.kind = self.kinds(self.world)
        self.wait = self.kind.wait

    def connect(self, *hosts: str, **options: Any) -> Any:
        kvs = self.kind.connect([f"{host}:{PORT}" for host in hosts], **options)
        self.addCleanup(kvs.close)
        return kvs

    def going_directly(self, *hosts: str) -> Any:
        """Return a client that has a connection to the own port of ``KEY``."""
        kvs = self.connect(*hosts)
        for value in (0, 1):
            self.wait(kvs.put(KEY, value))
        self.assertEqual(self.ports(lambda: kvs.get(KEY)), [OWN])
        return kvs

    def ports(self, call: Callable[[], object]) -> list[int]:
        """Make a call; return the ports that got its requests, probes left out."""
        before = {near: len(near.deliveries) for near, _ in self.world.connections}
        self.wait(call())
        return [
            near.getPeer().port
            for near, _ in self.world.connections
            for sent in near.deliveries[before.get(near, 0) :]
            if sent.startswith((b"GET /kv-store/", b"GET /v1/", b"POST /v1/"))
        ]

    def seconds(self, call: Callable[[], object]) -> float:
        """Make a call; return how long it takes on the clock of the test."""
        began = self.world.seconds()
        self.wait(call())
        return self.world.seconds() - began

    def block(self, host: str, *ports: int) -> None:
        """Drop all packets to ports."""
        self.world.dropped |= {(host, port) for port in ports}
        for near, far in self.world.connections:
            if near.getPeer().host == host and near.getPeer().port in ports:
                near.frozen = far.frozen = True


class ClientTests(GroupsCase):
    """``Client`` finds the process of a key."""

    def test_calls_go_by_their_keys(self) -> None:
        """After the first answer, each call goes to the own port of its key's group."""
        self.machine(4)
        kvs = self.connect(HOST)
        self.assertEqual(self.ports(lambda: kvs.get("first")), [PORT])
        for group in range(4):
            key = key_in(group, 4, "ü")
            tagged = f"{{{key}}}"
            for call in (
                partial(kvs.put, key.encode(), 1),
                partial(kvs.get, key),
                partial(kvs.get_many, [key, "other"]),
                partial(kvs.update, key, sum),
                partial(kvs.delete, key),
                partial(kvs.incr, f"{tagged}n"),
                partial(kvs.run, ["SCARD", f"{tagged}s".encode()]),
            ):
                self.assertEqual({*self.ports(call)}, {PORT + 1 + group}, call)

    def test_firewall(self) -> None:
        """If the own ports are blocked, one call in a while takes a little longer."""
        self.machine(2)
        self.block(HOST, PORT + 1, OWN)
        kvs = self.connect(HOST)
        keys = [KEY, KEY, KEY, key_in(0, 2)]
        times = [self.seconds(partial(kvs.incr, key)) for key in keys]
        self.assertEqual([time >= PROBE_S for time in times], [0, 1, 0, 0])
        self.assertLess(times[1], 2 * PROBE_S)
        self.assertEqual(self.wait(kvs.get(KEY)), 3)
        self.world.dropped.clear()
        self.assertEqual(self.ports(lambda: kvs.get(KEY)), [PORT])
        self.world.advance(AVOID_S)
        self.assertEqual(self.ports(lambda: kvs.get(KEY)), [OWN])

    def test_a_port_begins_to_refuse(self) -> None:
        """The public port of the same machine gets the write at once."""
        self.cluster(2, 2, 2)
        kvs = self.going_directly(HOST, SECOND)
        kvs.close()
        self.world.stop(HOST, OWN)
        self.addCleanup(self.world.listen, HOST, OWN, None)
        self.assertLess(self.seconds(lambda: kvs.incr(KEY)), PROBE_S)
        self.assertEqual(kvs.node, f"http://{HOST}:{PORT}")
        self.assertEqual(self.wait(kvs.get(KEY)), 2)


class AsyncClientTests(ClientTests):
    """``AsyncClient`` passes the tests of ``Client``."""

    kinds = AsyncInMemory


class TwistedClientTests(ClientTests):
    """``TwistedClient`` passes the tests of ``Client``."""

    kinds = TwistedInMemory


class AgentTests(TwistedClientTests):
    """``TwistedClient`` with a program's own agent."""

    kinds = AgentInMemory


class FailureTests(GroupsCase):
    """Going directly makes no failure worse."""

    def test_lost_answers(self) -> None:
        """A plain write is made once; an increment is not sent again."""
        self.machine(2)
        plain, counting = self.going_directly(HOST), self.going_directly(HOST)
        self.world.lose_answers(HOST)
        self.assertTrue(self.wait(plain.put(f"{{{KEY}}}", 1, if_new=True)).created)
        self.assertRaises(Unanswered, counting.incr, KEY)
        self.assertEqual({*self.ports(lambda: counting.get(KEY))}, {PORT})
        self.assertEqual(counting.get(KEY), 2)

    def test_a_connection_breaks(self) -> None:
        """The public port does not get an increment that the own port may have made."""
        self.machine(2)
        kvs = self.going_directly(HOST)
        self.world.lose_answers(HOST)
        self.world.callLater(PROBE_S / 2, self.world.cut, HOST)
        self.assertRaises(Unanswered, kvs.incr, KEY)
        self.assertEqual(kvs.get(KEY), 2)

    def test_a_machine_hangs(self) -> None:
        """The next one is asked as soon as without groups, whatever the client knew."""
        self.cluster(2, 2, 2)
        connected, closed = (self.going_directly(HOST, SECOND) for _ in range(2))
        closed.close()
        probing = self.connect(HOST, SECOND)
        probing.get(KEY)
        self.block(HOST, PORT, PORT + 1, OWN)
        self.world.advance(10)
        for kvs in (connected, closed, probing):
            self.assertLess(self.seconds(partial(kvs.put, KEY, 2)), ANSWER_S + 0.1)

    def test_a_machine_is_split(self) -> None:
        """The client follows the number of groups, also back to one."""
        kvs, key = self.connect(HOST), key_in(3, 4)
        for groups, port in ((2, OWN), (4, PORT + 4), (1, PORT)):
            machine = self.machine(groups, HOST)
            kvs.session().get(key)
            self.assertEqual(self.ports(lambda: kvs.session().get(key)), [port])
            machine.stop()
            self.world.cut(HOST)
            self.world.advance(0.1)


class MappedPortTests(GroupsCase):
    """Behind a port mapping, the ports above are those of other programs."""

    def serve(self, port: int, node: ScriptedNode) -> None:
        state, gate = PortState(Settings(), self.world), gate_of(f"{HOST}:{PORT}")
        site = HttpPort(node.match, state=state, gate=gate, reactor=self.world)
        self.world.listen(HOST, port, site)

    def read_thrice(self, header: str) -> ScriptedNode:
        """Read at a port that answers with this header; return the program beside."""
        # As the public port of another container with the same name would.
        public, other = (
            ScriptedNode(),
            ScriptedNode().then(200, b"ok", KVS_Groups=header),
        )
        self.serve(PORT, public)
        self.serve(OWN, other)
        kvs = self.connect(HOST, token="secret")
        for _ in range(3):
            public.then(404, {"result": "error"}, KVS_Groups=header)
            self.assertIsNone(kvs.get(KEY))
        self.assertEqual(len(public.asked), 3)
        return other

    def test_another_name(self) -> None:
        """
        The client leaves the ports above a mapped port alone if the machine has another
        name, or sends a bad header.
        """
        name = f"{HOST}:{PORT}"
        for header in (f"2; {SECOND}:{PORT}", f"2; {HOST}:80", f"0; {name}", "2", ""):
            self.assertEqual(self.read_thrice(header).asked, [], header)

    def test_names_without_ports_above(self) -> None:
        """No header leads to a port that does not exist."""
        ports = GroupPorts("http://host:65534")
        ports.learn(response(200, {}, "KVS-Groups: 2; host:65534"))
        self.assertIsNone(ports.port_of(KEY))


class CallTests(GroupsCase):
    """All calls work with groups."""

    keys = tuple(sorted(key_in(group, 4) for group in range(4)))

    def filled(self, *hosts: str, **options: Any) -> Any:
        kvs = self.connect(*hosts, **options)
        for key in self.keys:
            kvs.put(key, key)
        return kvs

    def test_many_keys(self) -> None:
        """Reads and backups have the keys of all groups, also in a database."""
        self.machine(4)
        self.machine(2)
        for db in (None, 3):
            kvs, expected = self.filled(HOST, db=db), {key: key for key in self.keys}
            self.assertEqual(kvs.get_many(self.keys), expected)
            self.assertEqual(dict(kvs.items()), expected)
            self.assertEqual(self.ports(partial(kvs.get, key_in(2, 4))), [PORT + 3])
        load(self.connect(SECOND), list(export(self.connect(HOST))))
        self.assertEqual(dict(self.connect(SECOND, db=3).items()), expected)

    def test_batches(self) -> None:
        """The keys of a batch need one slot; else nothing is written."""
        self.machine(4)
        kvs = self.connect(HOST)

        def write(*keys: str) -> None:
            with kvs.batch() as batch:
                for key in keys:
                    batch.put(key, 1)

        write("{a}1", "{a}2")
        with self.assertRaisesRegex(BadRequest, "different slots.* same tag"):
            write("a", "b")
        with self.assertRaisesRegex(BadRequest, "different slots.* same tag"):
            kvs.run(["INCR", "a"], ["INCR", "b"])
        self.assertEqual(list(kvs.keys()), ["{a}1", "{a}2"])

    def test_watch_and_mirror(self) -> None:
        """A watch and a mirror cover all groups; a checkpoint works at any machine."""
        self.cluster(2, 4, 2)
        kvs = self.filled(HOST)
        with kvs.mirror() as mirror:
            self.assertEqual(sorted(mirror), list(self.keys))
        watch = kvs.watch()
        since = next(changes for changes in watch if changes.live).checkpoint
        watch.close()
        kvs.put(KEY, "new")
        watch = self.connect(SECOND, payload=kvs.payload).watch(since=since)
        changes = next(changes for changes in watch if changes.keys)
        watch.close()
        self.assertEqual(([*changes.keys], changes.reset), ([KEY], False))

    def test_joined_payloads(self) -> None:
        """More payloads than a request may have become one that covers them all."""
        self.machine(4)
        kvs, payloads = self.connect(HOST), []
        for n in range(20):
            session = kvs.session()
            session.put(self.keys[n % 4], n)
            payloads.append(session.payload)
        joined = kvs.session(",".join(payloads))
        self.assertEqual(joined.get(self.keys[0]), 16)
        self.assertNotIn(",", joined.payload)
        self.assertEqual(joined.payload.split(".")[1::3], ["4", "5", "6", "7"])

    def test_long_payloads(self) -> None:
        """A payload that no header can take is sent and received in bodies."""
        self.machine(4)
        kvs = self.filled(HOST)
        secrets = configured(IPPORT=f"{HOST}:{PORT}", KVS_DATA_DIR="").secrets
        actors = [Actor(f"{'n' * 60}{n}.example:80#{'0' * 16}") for n in range(40)]
        payload = Payload(dict.fromkeys(actors, 1), 1)
        long = ".".join(
            f"{label}{PayloadCodec(secrets.labelled(label)).encode(payload)[2:]}"
            for label in (4, 5, 6)
        )
        kvs, key = kvs.session(f"v2.{long}"), key_in(3, 4)
        for call in (
            partial(kvs.put, key, 1),
            partial(kvs.incr, key),
            partial(kvs.get, f"{{{key}}}nothing"),
            partial(kvs.update, f"{{{key}}}", len),
            partial(kvs.get, key),
        ):
            self.assertEqual({*self.ports(call)}, {PORT + 4})
            self.assertIn(long, kvs.payload)
        self.assertGreater(len(long), PAYLOAD_HEADER_BYTES_MAX)

    def test_a_machine_that_is_not_split_yet(self) -> None:
        """
        A machine with fewer groups refuses the payload of a split machine, so every
        kind of call goes on to the split one.
        """
        self.cluster(2, 2, 2)[0].stop()
        self.machine(1, HOST, K="2", VIEW=f"{HOST}:{PORT},{SECOND}:{PORT}")
        self.world.advance(10)
        kvs = self.connect(SECOND)
        kvs.put(KEY, 1)
        payload = kvs.payload
        for given in (payload, ",".join([payload] * 17)):
            for call in (
                lambda kvs: kvs.get(KEY),
                lambda kvs: kvs.put(KEY, 1),
                lambda kvs: kvs.incr("n"),
                lambda kvs: kvs.update(KEY, len),
                lambda kvs: list(kvs.keys()),
                lambda kvs: list(export(kvs, warn=len)),
                lambda kvs: load(kvs, [b'{"key": "k", "value": 1}\n']),
            ):
                kvs = self.connect(HOST, SECOND, payload=given)
                call(kvs)
                self.assertEqual(kvs.node, f"http://{SECOND}:{PORT}")
