"""R18, R20: what a causal payload names."""

from __future__ import annotations

from tests.support.core.replica_case import ReplicaCase
from tests.support.protocol.versions import A, version
from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import Actor, join
from twisted_kvs.core.errors import BadPayload, BadPeerMessage
from twisted_kvs.core.gc.retired_actors import MARKER
from twisted_kvs.core.messages.codec import Codec
from twisted_kvs.core.messages.peer import Push
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload, before
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.web.answers import Answers


class PayloadTests(ReplicaCase):
    """H3, H6, H8, H19: what a client is given, and what it may bring."""

    def test_h03_who_overwrites_what_it_read_overwrites_the_losers_too(self) -> None:
        """x(10) and y(11) stand, y is shown; z(5) over it must not bring x back."""
        for names_losers in (True, False):
            self.setUp()
            a, b, c = self.stations(3)
            a.put(value=b"x", at=10)
            b.put(value=b"y", at=11)
            b.pull(a)
            read = b.read()
            assert read.version is not None
            self.assertEqual(read.version.value, b"y")
            payload = read.payload
            if not names_losers:
                payload = Payload(read.version.upto, payload.lamport)
            c.put(value=b"z", at=5, payload=payload)
            self.assertEqual(self.converge(a, b, c), {b"z"} if names_losers else {b"x"})

    def test_h06_a_made_up_counter_would_swallow_writes(self) -> None:
        """Nothing is taken from a payload that this cluster has not signed."""
        a, b = self.stations(2)
        bogus = Payload({a.actor: 10**9}, 0)
        b.replica.put("k", b"mine", bogus, wall_us=1)
        b.replica.put("other", b"poisoned", bogus, wall_us=1)
        (commit,) = [b.replica.take_commit()]
        assert commit is not None
        a.put("k", b"lost", at=5)
        a.put("other", b"lost", at=5)
        a.replica.apply_push(list(commit.minted), 0)
        self.assertEqual(
            [a.replica.antichains.applied(k)[0].value for k in ("k", "other")],
            [b"mine", b"poisoned"],
        )

    def test_h06_forged_payloads_touch_nothing(self) -> None:
        """A token that was changed, or comes from elsewhere, is refused at the door."""
        simulation = Simulation(nodes=2, k=2)
        client, forger = simulation.cluster.client(), simulation.cluster.client()
        client.put(simulation.names[0], "k", "v")
        good = client.token
        before_it = simulation.cluster.nodes[simulation.names[1]].replica.applied
        for index in range(3, len(good)):
            other = "A" if good[index] != "A" else "B"
            forger.token = good[:index] + other + good[index + 1 :]
            self.assertRaises(BadPayload, forger.put, simulation.names[1], "k", "x")
        forger.token = good[:-1]
        self.assertRaises(BadPayload, forger.get, simulation.names[1], "k")
        after_it = simulation.cluster.nodes[simulation.names[1]].replica.applied
        self.assertEqual(before_it, after_it)

    def test_h06_peers_cannot_bring_counters_out_of_range(self) -> None:
        """A counter that cannot be increased is invalid."""
        for counter in (2**63, 2**63 - 1, 0):
            bad = Push(lamport=0, versions=[version(A, counter, 1)])
            self.assertRaises(
                BadPeerMessage, Codec().decode_request, Codec().encode(bad)
            )

    def test_h08_a_read_makes_no_other_replica_look_stale(self) -> None:
        """What one replica says of a key is not more than what others can have."""
        a, b = self.stations(2)
        a.put()
        b.pull(a)
        for other in ("x", "y", "z"):
            a.put(other)
        payload = EMPTY_PAYLOAD
        for _ in range(3):
            payload = a.read("k", payload).payload
            self.assertTrue(b.read("k", payload).fresh)
            self.assertTrue(b.read("absent", payload).fresh)
        ticked = join(payload.vector, {a.actor: 9})
        self.assertFalse(b.read("k", Payload(ticked, 0)).fresh)
        whole = join(payload.vector, a.vv)
        self.assertFalse(b.read("k", Payload(whole, 0)).fresh)

    def test_h08_reads_under_load_need_no_pull(self) -> None:
        """A client that reads around while others write is never sent fetching."""
        simulation = Simulation(nodes=3)
        reader, writer = simulation.cluster.client(), simulation.cluster.client()
        writer.put(simulation.names[0], "k", "v")
        simulation.cluster.advance(0.1)
        for turn in range(6):
            writer.put(simulation.names[turn % 3], f"busy{turn}", "v")
            # The writer may have had to fetch its last write, whose push is paced.
            fetch = simulation.cluster.nodes[
                simulation.names[turn % 3]
            ].requests.routing.causal_fetch
            before = fetch.fetches
            self.assertEqual(reader.get(simulation.names[turn % 3], "k"), "v")
            self.assertEqual((reader.stale, fetch.fetches), (False, before))

    def test_h19_a_read_is_not_before_the_write_that_it_returns(self) -> None:
        """L travels with versions, by push and by delta, also through a restart."""
        for way in ("push", "delta", "stage", "restart"):
            self.setUp()
            a, b = self.stations(2)
            first = a.put()
            wrote = a.put()
            lamport = a.replica.durable.lamport
            if way == "push":
                b.push(first.version, wrote.version, lamport=lamport)
            elif way == "stage":
                stage = b.stage(a.delta(session=1), [wrote.version])
                b.do(b.replica.finish_stage, stage)
            elif way == "delta":
                b.take(a.delta())
            else:
                b = a.restart(9)
            b.commit()
            got = b.read().payload
            self.assertEqual(got.vector, wrote.payload.vector)
            self.assertTrue(before(wrote.payload, got), way)

    def test_h19_nodes_send_their_l(self) -> None:
        """A client without history reads at another node, after the write."""
        simulation = Simulation(nodes=3)
        writer = simulation.cluster.client()
        for _ in range(3):
            writer.put(simulation.names[0], "k", "v")
        simulation.cluster.advance(0.03)  # The paced push.
        wrote = simulation.cluster.nodes[simulation.names[0]].payloads.decode(
            writer.token
        )
        for name in simulation.names[1:]:
            reader = simulation.cluster.client()
            reader.get(name, "k")
            got = simulation.cluster.nodes[name].payloads.decode(reader.token)
            self.assertEqual(got.vector, wrote.vector)
            self.assertGreater(got.lamport, wrote.lamport)


class UnknownMarkerTests(ClusterCase):
    """All disks that knew the marker of a client's payload may be lost (R20)."""

    def test_a_forwarded_read(self) -> None:
        """The replica takes the payload, and answers from its data."""
        self.start(2, k=1)
        self.client().put(self.names[0], "key", "v")
        self.cluster.advance(1)
        payload = Payload({Actor(MARKER + "0" * 16): 1}, 0)
        answer = self.cluster.wait(Answers(self.node(1)).get("key", payload))
        self.assertEqual(answer.status, 200)
