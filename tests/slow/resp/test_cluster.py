"""Clients of Redis Cluster find a master, and may use any other node as well."""

from __future__ import annotations

from itertools import product
from typing import Any

from tests.support.resp.master_case import MasterCase, announced, default
from tests.support.resp.redis_case import OneNodeCase
from twisted_kvs.core.messages.peer import RedisAddress
from twisted_kvs.resp.topology.master import PROBE_CACHE_S
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient


class ShardCase(MasterCase):
    """Asks for the nodes of the only shard."""

    def shard(self, at: int, host: str = "") -> list[str]:
        """Return the addresses that a node lists, within the time of one probe."""
        told: Any = self.connect(at, host).ask("CLUSTER", "SLOTS", limit_s=0.1)
        [[first, last, *nodes]] = told
        self.assertEqual((first, last), (0, 16383))
        return [f"{host.decode()}:{port}" for host, port, *_ in nodes]

    def assert_shard(self, at: int, *numbers: int) -> None:
        """Check that a node lists the default addresses of these, the master first."""
        self.assertEqual(self.shard(at), [default(n).name for n in numbers])


class ShardTests(ShardCase):
    """Which nodes are listed."""

    def test_all_agree(self) -> None:
        """Every node lists all members, with the primary as master."""
        self.open()
        for at in range(4):
            self.assert_shard(at, 0, 1, 2, 3)

    def test_libraries_that_probe(self) -> None:
        """Libraries that probe find no cluster, so applications keep all commands."""
        self.open()
        for name, found in ("SE.Redis-aspnet", False), ("valkey-py", True):
            line = self.connect(0)
            line.ask("CLIENT", "SETINFO", "lib-name", name)
            self.assertEqual(isinstance(line.ask("CLUSTER", "NODES"), bytes), found)

    def test_other_forms(self) -> None:
        """NODES, SHARDS, INFO and MYID say the same as SLOTS."""
        self.open(default(0), default(1), None, None)
        ids: list[Any] = [self.connect(at).ask("CLUSTER", "MYID") for at in (0, 1)]
        self.assertRegex(ids[0], b"^[0-9a-f]{40}$")
        self.assertNotEqual(ids[0], ids[1])
        ask = self.connect(1).ask
        self.assertEqual(
            ask("CLUSTER", "NODES"),
            b"%b 10.1.0.0:6379@0 master - 0 0 1 connected 0-16383\n"
            b"%b 10.1.0.1:6379@0 myself,slave %b 0 0 1 connected\n" % (*ids, ids[0]),
        )
        for line in ("cluster_state:ok", "cluster_known_nodes:2", "cluster_size:1"):
            self.assertIn(line, str(ask("cluster", "info")))
        ask("HELLO", 3)
        self.assertEqual(
            ask("CLUSTER", "SLOTS"),
            [[0, 16383, *[[b"10.1.0.%d" % n, 6379, ids[n], {}] for n in (0, 1)]]],
        )
        shards: Any = ask("CLUSTER", "SHARDS")
        self.assertEqual([shard[b"slots"] for shard in shards], [[0, 16383]])
        fields = b"id", b"endpoint", b"port", b"role"
        self.assertEqual(
            [[node[name] for name in fields] for node in shards[0][b"nodes"]],
            [
                [ids[0], b"10.1.0.0", 6379, b"master"],
                [ids[1], b"10.1.0.1", 6379, b"replica"],
            ],
        )

    def test_unreachable_nodes(self) -> None:
        """As for Sentinel clients, no node is listed that the client may not reach."""
        self.open()
        self.assertEqual(self.shard(1, "192.168.0.1"), ["192.168.0.1:6379"])
        self.open(redis_local=True)
        self.assert_shard(1, 1)
        self.open(None, default(1), default(2), RedisAddress())
        self.assert_shard(2, 1, 2)
        self.open(default(0), default(1, tls=True), default(2, tls=True))
        self.assert_shard(2, 1, 2)

    def test_announced(self) -> None:
        """Addresses that the operator has set are for all clients."""
        self.open(*map(announced, range(4)))
        expected = [announced(at).name for at in range(4)]
        self.assertEqual(self.shard(2, "172.17.0.2"), expected)

    def test_silent_master(self) -> None:
        """All nodes name the next replica at once, and still do later."""
        for frozen in (False, True):
            self.open()
            if frozen:
                self.simulation.injector.pause(0, 20_000)
            else:
                self.cluster.kill(self.names[0])
            for _ in range(2):
                for at in (1, 2, 3):
                    self.assert_shard(at, 1, 2, 3)
                self.cluster.advance(5)

    def test_partition(self) -> None:
        """Each side has a master of its own; afterwards there is one again."""
        self.open()
        self.cluster.network.partition(self.names[:2], self.names[2:])
        self.cluster.advance(5)
        self.assert_shard(1, 0, 1)
        line = self.connect(3)
        self.assert_refused(line.ask("CLUSTER", "SLOTS"), "CLUSTERDOWN")
        self.cluster.advance(1.1)
        line.ask("CLUSTER", "SLOTS")
        self.assert_shard(3, 2, 3)
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.assert_shard(3, 0, 1, 2, 3)

    def test_draining_master(self) -> None:
        """A node that is about to stop lists no nodes, and is not listed."""
        self.open()
        line = self.connect(0)
        self.port_of(0).state.drain()
        self.assert_refused(line.ask("CLUSTER", "SLOTS"), "CLUSTERDOWN this node is st")
        # The first time, they hear of the drain only in the answer to their probe.
        for _ in range(2):
            for at in (3, 1):
                self.assert_shard(at, 1, 2, 3)
            self.cluster.advance(1)

    def test_just_after_another_client(self) -> None:
        """A client that has lost its master is not sent to it again."""
        self.open()
        self.assert_shard(1, 0, 1, 2, 3)
        self.simulation.injector.kill(0)
        self.cluster.advance(0.015)
        self.assert_shard(1, 1, 2, 3)

    def test_cheap(self) -> None:
        """The master answers at once; so do the others, while their probe counts."""
        self.open()
        self.assert_shard(1, 0, 1, 2, 3)
        for wait_s, expected in ((0, [1, 1]), (PROBE_CACHE_S, [1, 0])):
            self.cluster.advance(wait_s)
            lines = [self.connect(at) for at in (0, 1)]
            for line in lines:
                line.send("CLUSTER", "SLOTS")
            self.assertEqual([len(line.received()) for line in lines], expected)


class OwnWritesTests(ShardCase):
    """
    While it has no connection to its master, valkey-glide sends each command to a
    random node, over the connections that it keeps to all of them.
    """

    def connect_all(self) -> list[SimulatedRedisClient]:
        """Return a connection to each node, none of which is new."""
        lines = [self.connect(at) for at in range(4)]
        for line in lines:
            self.assertEqual(line.ask("SET", "k", "old"), "OK")
        self.cluster.advance(1)
        return lines

    def count_misses(self, lines: list[SimulatedRedisClient]) -> int:
        """Write at each node and read at each one; count the reads of old values."""
        misses = 0
        for turn in range(10 * len(lines) ** 2):
            writing, reading = divmod(turn % len(lines) ** 2, len(lines))
            self.assertEqual(lines[writing].ask("SET", "k", turn), "OK")
            misses += lines[reading].ask("GET", "k") != b"%d" % turn
        return misses

    def test_any_node(self) -> None:
        """
        A client reads its writes at any node, even while a dead master is still
        believed alive.
        """
        self.open()
        lines = self.connect_all()
        self.cluster.network.faults.delay_s = 0.001, 0.01
        self.assertEqual(self.count_misses(lines), 0)
        self.cluster.kill(self.names[0])
        self.assertEqual(self.count_misses(lines[1:]), 0)

    def test_without_one_order(self) -> None:
        """
        With ``KVS_REDIS_LOCAL`` a client would miss its writes at other nodes, so a
        node lists only itself.
        """
        self.open(redis_local=True)
        lines = self.connect_all()
        self.cluster.network.faults.delay_s = 0.001, 0.01
        self.assertGreater(self.count_misses(lines), 0)
        self.assert_shard(2, 2)

    def test_master_that_only_a_proxy_reaches(self) -> None:
        """The other replicas send their writes through that proxy."""
        self.open()
        lines = self.connect_all()
        for at in (1, 2):
            self.simulation.injector.cut(0, at)
        for at in (1, 2):
            self.assertEqual(lines[at].ask("SET", "k", at, limit_s=6), "OK")
            self.assertEqual(lines[0].ask("GET", "k"), b"%d" % at)

    def test_last_write_of_a_dead_master(self) -> None:
        """
        The next master fetches a write that only the third replica has before it
        answers.
        """
        for at, command in product((1, 3), (["GET", "k"], ["GETSET", "k", "newer"])):
            self.open()
            lines = self.connect_all()
            self.simulation.injector.cut(0, 1)
            self.assertEqual(lines[0].ask("SET", "k", "new"), "OK")
            self.cluster.kill(self.names[0])
            # Across the cut, no refused connection tells the next one of the death.
            limit_s = 1.5 if command[0] == "GET" else 5.0
            self.assertEqual(lines[at].ask(*command, limit_s=limit_s), b"new")

    def test_last_write_of_a_skipped_master(self) -> None:
        """
        The next replica shows the last write of a dead master, even if it had given up
        on that master before.
        """
        self.open()
        lines = self.connect_all()
        self.simulation.injector.cut(0, 1)
        self.assertEqual(lines[1].ask("GET", "k"), b"old")
        self.assertEqual(lines[0].ask("SET", "k", "new"), "OK")
        self.cluster.kill(self.names[0])
        self.assertEqual(lines[1].ask("GET", "k"), b"new")


class CommandTests(OneNodeCase):
    """What cluster clients send besides."""

    def test_slots_of_keys(self) -> None:
        """The slots are those that Redis computes."""
        for key, slot in (
            (b"", 0),
            (b"123456789", 12739),
            (b"foo", 12182),
            (b"{foo}bar", 12182),
            (b"a{foo}{bar}", 12182),
            (b"}{foo}", 12182),
            (b"foo{}{bar}", 8363),
            (b"foo{{bar}}zap", 4015),
            (b"{foo", 13308),
        ):
            self.assertEqual(self.ask("CLUSTER", "KEYSLOT", key), slot, key)

    def test_still_one_redis(self) -> None:
        """Keys of several slots and databases work, and the mode is standalone."""
        self.assert_replies(
            ("ASKING", "OK"), ("SELECT 1", "OK"), ("MSET a 1 b 2", "OK")
        )
        self.assertIn("cluster_enabled:0", str(self.ask("INFO")))
        self.assertIn("standalone", str(self.ask("HELLO")))

    def test_channels(self) -> None:
        """COMMAND marks the commands with channels, which redis-py must know."""
        told: Any = self.ask("COMMAND", "INFO", "publish", "psubscribe", "ping")
        self.assertEqual([one[2] for one in told], [["pubsub"], ["pubsub"], []])

    def test_other_subcommands(self) -> None:
        """The error lists the supported subcommands."""
        for words in ("MEET 10.1.0.9 6379", "KEYSLOT", "SLOTS 1", "FAILOVER"):
            self.assert_refused(self.ask("CLUSTER", *words.split()), "expected SLOTS")
