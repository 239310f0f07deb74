"""Clients that ask Sentinels find a master, and learn when it changes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tests.support.resp.master_case import QUESTION, MasterCase, announced, default
from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.peer import RedisAddress
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient


class QuestionTests(MasterCase):
    """Which node is named."""

    def test_primary(self) -> None:
        """All nodes name the primary, which accepts the role."""
        self.open()
        self.assertEqual([self.master(at) for at in range(4)], ["10.1.0.0:6379"] * 4)
        self.assertEqual(self.master(1, "::ffff:10.1.0.1"), "10.1.0.0:6379")
        self.assertEqual(self.connect(0).ask("ROLE"), [b"master", 0, []])

    def test_other_questions(self) -> None:
        """The list of masters says the same; there is no other service or node."""
        self.open()
        line = self.connect(3)
        masters = line.ask("SENTINEL", "MASTERS")
        assert isinstance(masters, list)
        self.assertEqual(masters, [line.ask("SENTINEL", "MASTER", "kvs")])
        fields = dict(zip(masters[0][::2], masters[0][1::2], strict=True))
        self.assertEqual(
            [fields[name] for name in (b"name", b"ip", b"port", b"flags")],
            [b"kvs", b"10.1.0.0", b"6379", b"master"],
        )
        self.assertEqual(int(fields[b"runid"], 16), self.node(0).runtime.boot_id)
        for others in ("SLAVES", "REPLICAS", "SENTINELS"):
            self.assertEqual(line.ask("SENTINEL", others, "kvs"), [])
        self.assertIsNone(line.ask(*QUESTION[:2], "mymaster"))

    def test_client_of_another_network(self) -> None:
        """A client that came by another address stays there."""
        self.open()
        self.assertEqual(self.master(1, "192.168.0.1"), "192.168.0.1:6379")

    def test_doubt(self) -> None:
        """A node names itself if its client may be unable to use the primary."""
        for primary, own in (
            (None, default(1)),
            (RedisAddress(), default(1)),
            (RedisAddress(name=Name("no name")), default(1)),
            (default(0), RedisAddress()),
            (default(0), default(1, tls=True)),
            (default(0, tls=True, plain=False), default(1, tls=True)),
        ):
            self.open(primary, own)
            self.assertEqual(self.master(1), "10.1.0.1:6379", (primary, own))

    def test_announced(self) -> None:
        """An address that the operator has set is for all clients."""
        self.open(announced(0))
        for at in (0, 1):
            self.assertEqual(self.master(at, "172.17.0.2"), "kvs.example:7000")
        self.open(default(0), announced(1))
        self.assertEqual(self.master(1), "kvs.example:7001")

    def test_distant_sites(self) -> None:
        """With KVS_REDIS_LOCAL each node names itself."""
        self.open(announced(0), redis_local=True)
        self.assertEqual(self.master(1), "10.1.0.1:6379")

    def test_silent_primary(self) -> None:
        """A dead or frozen primary is not named, even before it is believed dead."""
        for frozen in (False, True):
            self.open()
            if frozen:
                self.simulation.injector.pause(0, 10_000)
            else:
                self.cluster.kill(self.names[0])
            self.assertEqual(self.master(2), "10.1.0.2:6379")
            self.cluster.advance(5)
            self.assertEqual(self.master(2), "10.1.0.1:6379")

    def test_draining_primary(self) -> None:
        """No node names one that is about to stop."""
        self.open()
        self.port_of(0).state.drain()
        self.assertEqual(
            [self.master(0), self.master(2)], ["10.1.0.1:6379", "10.1.0.2:6379"]
        )

    def test_successor(self) -> None:
        """A node that stops names the next primary, and never gives an error."""
        self.open()
        self.port_of(0).state.drain()
        self.node(0).leave()
        self.cluster.advance(0.5)
        self.assertEqual(self.master(0), "10.1.0.1:6379")
        self.assertIn("10.1.0.1", str(self.connect(0).ask("SENTINEL", "MASTERS")))

    def test_removed(self) -> None:
        """A removed node names no master, is none, and sends its clients away."""
        self.open()
        idle, subscriber = self.connect(0), self.connect(0)
        subscriber.ask("SUBSCRIBE", "+switch-master")
        self.change_view(1, "remove", self.names[0])
        self.cluster.advance(2)
        self.assertEqual([idle.closed, subscriber.closed], [True, True])
        self.assertEqual([self.master(0), self.master(2)], [None, "10.1.0.1:6379"])
        line = self.connect(0)
        self.assertIn("role:slave", str(line.ask("INFO", "replication")))
        self.assertIn("slave", str(line.ask("ROLE")))
        self.assert_refused(line.ask("GET", "a"), "removed")


class SwitchTests(MasterCase):
    """What clients such as Jedis wait for: they do not ask again by themselves."""

    def subscribe(self, at: int, host: str = "") -> SimulatedRedisClient:
        """Return a subscriber that has heard nothing while all was well."""
        line = self.connect(at, host)
        line.ask("SUBSCRIBE", "+switch-master")
        self.cluster.advance(5)
        self.assertEqual(line.received(), [])
        return line

    def heard(self, line: SimulatedRedisClient, seconds: float) -> list[str]:
        """Return the hosts of the new masters that a subscriber hears of."""
        self.cluster.advance(seconds)
        messages: list[Any] = line.received()
        return [message[-1].split()[3].decode() for message in messages]

    def test_killed_primary(self) -> None:
        """Subscribers get a live node within a second, and then the next primary."""
        self.open()
        line = self.subscribe(2)
        self.cluster.kill(self.names[0])
        first = self.heard(line, 1.1)
        self.assertTrue(first)
        hosts = first + self.heard(line, 1)
        self.assertIn(hosts, (["10.1.0.1"], ["10.1.0.2", "10.1.0.1"]))

    def test_dead_primary(self) -> None:
        """Subscribers get a live node after one probe, and later the next primary."""
        self.open()
        line, by_pattern = self.subscribe(2), self.connect(2)
        by_pattern.ask("PSUBSCRIBE", "*")
        self.cluster.kill(self.names[0])
        # A refused connection would name the next primary at once.
        for at in (1, 2, 3):
            self.simulation.injector.cut(0, at)
        self.cluster.advance(2.1)
        told = [b"+switch-master", b"kvs 10.1.0.0 6379 10.1.0.2 6379"]
        self.assertEqual(line.received(), [[b"message", *told]])
        self.assertEqual(by_pattern.received(), [[b"pmessage", b"*", *told]])
        # They hear of this node again if it believes the primary dead before that.
        # The last message is repeated, since the primary may only be cut off.
        twice = ["10.1.0.1"] * 2
        self.assertIn(self.heard(line, 10), (twice, ["10.1.0.2", *twice]))

    def test_frozen_primary(self) -> None:
        """A primary that is silent without closing its connections is replaced, too."""
        self.open()
        line = self.subscribe(2)
        self.simulation.injector.pause(0, 20_000)
        self.assertEqual(self.heard(line, 5)[-1:], ["10.1.0.1"])

    def test_short_stall(self) -> None:
        """A primary that is slow for a moment stays."""
        self.open()
        line = self.subscribe(2)
        self.simulation.injector.pause(0, 1100)
        self.assertEqual(self.heard(line, 10), [])

    def test_node_that_named_itself(self) -> None:
        """If any member dies, drains or is removed, its clients are called away."""
        ends: tuple[Callable[[int], object], ...] = (
            lambda at: self.cluster.kill(self.names[at]),
            lambda at: self.port_of(at).state.drain(),
            lambda at: self.change_view(0, "remove", self.names[at]),
        )
        for end in ends:
            self.open(*[RedisAddress()] * 4)
            line = self.subscribe(2, "192.168.0.2")
            end(1)
            self.assertEqual(self.heard(line, 5), ["192.168.0.2"])
