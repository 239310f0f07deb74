"""All Redis commands have one order while the primary answers (R30)."""

from __future__ import annotations

from itertools import product

from tests.support.resp.order_case import NODES, OrderCase
from tests.support.resp.redis_case import RedisCase
from twisted_kvs.core.causality import Name
from twisted_kvs.limits.admission import PortState
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)


class HealthyTests(OrderCase):
    """The cluster gives the replies that one Redis server would give."""

    def test_no_write_is_undone(self) -> None:
        """In whichever order Redis runs these pairs, the plain write remains."""
        pairs = [
            ("DEL k", "EXPIRE k 100"),
            ("SET k new{}", "EXPIRE k 100"),
            ("DEL k", "SET k other{} XX"),
        ]
        for n, ((plain, other), one, two) in enumerate(product(pairs, NODES, NODES)):
            rival = self.connect(two)
            rival.ask("SET", "k", f"old{n}")
            left = b"new%d" % n if "SET" in plain else None
            self.lines[one].send(*plain.format(n).split())
            rival.send(*other.format(n).split())
            self.cluster.advance(0.1)
            self.assertIn(self.lines[one].received(), (["OK"], [1]))
            self.assertEqual(self.everywhere("GET", "k"), [left] * 4, (other, one, two))

    def test_reads_follow_writes(self) -> None:
        """A replica that has not received a write yet shows it all the same."""
        self.cluster.network.cut(self.names[self.first], self.names[self.other])
        self.lines[self.first].ask("SET", "k", "new")
        self.cluster.network.heal()
        self.assertEqual(self.lines[self.other].ask("GET", "k"), b"new")

    def test_a_key_that_all_renew(self) -> None:
        """No client is refused because others renew the same key."""
        self.lines[0].ask("SET", "k", "v")
        lines = [self.connect(at % 4) for at in range(40)]
        for seconds, line in enumerate(lines, 100):
            line.send("EXPIRE", "k", seconds)
        self.cluster.advance(0.5)
        self.assertEqual([line.received() for line in lines], [[1]] * 40)

    def test_many_keys_at_one_moment(self) -> None:
        """An MGET at a proxy shows all of an MSET or nothing of it."""
        keys = [f"k{number}" for number in range(300)]
        for value in range(10):
            self.lines[1].send("MSET", *[w for key in keys for w in (key, value)])
            self.cluster.advance(0.001 * value)
            shown = self.lines[3].ask("MGET", *keys)
            assert isinstance(shown, list)
            self.assertEqual(len(set(shown)), 1)
            self.lines[1].answer()

    def test_watch_of_an_absent_key(self) -> None:
        """A SET with a DEL ends the transaction; compaction of a delete does not."""
        line, rival = self.lines[3], self.lines[1]
        transaction = "MULTI", "SET x 1", "EXEC"
        line.ask("WATCH", "k")
        self.assertEqual(self.pipeline(rival, "SET k v", "DEL k"), ["OK", 1])
        self.assertIsNone(self.pipeline(line, *transaction)[-1])
        line.ask("WATCH", "k")
        self.cluster.advance(15)
        self.assertEqual(self.node(0).replica.antichains.durable("k"), ())
        self.assertEqual(self.pipeline(line, *transaction)[-1], ["OK"])

    def test_shared_requests(self) -> None:
        """A pipeline, and the commands of one turn, take one hop together."""
        before = self.forwarded()
        self.lines[3].send("SET", "other", "v")
        commands = [f"SET k{number} v EX 100" for number in range(100)]
        self.assertEqual(self.pipeline(self.lines[3], *commands), ["OK"] * 101)
        self.assertEqual(self.forwarded() - before, 2)
        lines = [self.connect(3) for _ in range(20)]
        for line in lines:
            line.send("GET", "k1")
        self.cluster.advance(0.1)
        self.assertEqual([line.received() for line in lines], [[b"v"]] * 20)
        self.assertEqual(self.forwarded() - before, 3)

    def test_steps_fail_alone(self) -> None:
        """A refused step writes nothing, and does not concern those beside it."""
        self.begin(value_bytes_max=10)
        one, refused, three = self.pipeline(
            self.lines[3], "SET a 1", f"MSET b 1 c {'x' * 11}", "SET d 1"
        )
        self.assertEqual((one, three), ("OK", "OK"))
        self.assert_refused(refused, "the limit is 10")
        self.assertEqual(self.lines[0].ask("EXISTS", "a", "b", "c", "d"), 2)

    def test_large_replies(self) -> None:
        """Steps for whose replies a request has no room run later, in their order."""
        values = [bytes([letter]) * 900_000 for letter in b"abcd"]
        for key, value in enumerate(values):
            self.lines[0].ask("SET", key, value)
        lines = [self.connect(3) for _ in range(3)]
        for line in lines:
            line.write(b"".join([encode_command("STRLEN", key) for key in range(5)]))
        self.cluster.advance(1)
        for line in lines:
            self.assertEqual(line.received(), [900_000] * 4 + [0])
        self.assertEqual(self.lines[3].ask("MGET", *[0, 1] * 15), values[:2] * 15)

    def test_a_pipeline_behind_a_large_reply(self) -> None:
        """A pipeline goes on when a large reply has left, even if that had to wait."""
        value = b"x" * 70_000
        self.lines[0].ask("SET", "k", value)
        for line in self.lines:
            replies = self.pipeline(line, "GET k", "PING", "GETEX k EX 99", "PING")
            self.assertEqual(replies, [value, "PONG"] * 2)

    def test_a_long_reply(self) -> None:
        """A proxy waits for a long reply, and never reports its keys as missing."""
        values = [bytes([letter]) * 900_000 for letter in b"abcdef"]
        for key, value in enumerate(values):
            self.lines[0].ask("SET", key, value)
        self.assertEqual(self.lines[self.other].ask("MGET", *range(6)), values)
        self.assertEqual(self.lines[3].ask("MGET", *range(6)), values)
        before = self.forwarded()
        self.lines[3].send("MGET", *range(6))
        self.cluster.advance(1, until=lambda: self.forwarded() == before + 2)
        self.simulation.injector.partition(0b1000)
        self.assert_refused(self.lines[3].answer(limit_s=11), "ask for fewer")

    def test_readonly(self) -> None:
        """After READONLY a client reads at its node, also its own writes."""
        line = self.lines[self.other]
        self.assertEqual(line.ask("READONLY"), "OK")
        before = self.forwarded()
        replies = self.pipeline(line, "GET k", "SET k v", "GET k", "TTL k", "KEYS *")
        self.assertEqual(replies, [None, "OK", b"v", -1, [b"k"]])
        self.assertEqual(self.forwarded() - before, 1)
        self.assertEqual(self.pipeline(line, "READWRITE", "GET k"), ["OK", b"v"])
        self.assertEqual(self.forwarded() - before, 2)

    def test_distant_sites(self) -> None:
        """With KVS_REDIS_LOCAL only commands with a condition leave a replica."""
        self.begin(redis_local=True)
        line, before = self.lines[self.other], self.forwarded()
        replies = self.pipeline(line, "SET k v", "EXPIRE k 9", "GET k", "DEL k")
        self.assertEqual(replies, ["OK", 1, b"v", 1])
        self.assertEqual(self.forwarded(), before)
        self.assertEqual(line.ask("SET", "k", "v", "NX"), "OK")
        self.assertEqual(self.forwarded() - before, 1)


class FailureTests(OrderCase):
    """Plain commands go on when the primary does not answer."""

    def assert_available(self, failover_s: float = 0.0) -> None:
        """Check that old and new clients of all other nodes are answered in time."""
        others = sorted(set(NODES) - {self.first})
        for at in others:
            self.assertIsNone(self.lines[at].ask("GET", at, limit_s=1))
        self.assertEqual(self.lines[3].ask("DEL", "k", limit_s=1 + failover_s), 0)
        for at in others:
            for line in self.connect(at), self.lines[at]:
                self.assertEqual(line.ask("SET", at, "v", limit_s=1), "OK")
                self.assertEqual(line.ask("EXPIRE", at, 9, limit_s=1), 1)
                self.assertEqual(line.ask("GET", at, limit_s=1), b"v")
                self.assertEqual(line.ask("DEL", at, limit_s=1), 1)

    def test_killed(self) -> None:
        """
        Commands go on after the primary is killed, and WAIT counts only the replicas
        that are left.
        """
        self.cluster.kill(self.names[self.first])
        self.assert_available()
        self.assertEqual(self.lines[self.other].ask("SET", "k", "v", "NX"), "OK")
        self.assertEqual(self.lines[self.other].ask("WAIT", 2, 300), 1)

    def test_suspended(self) -> None:
        """Writes wait until a suspended primary is believed dead."""
        process = self.cluster.process(self.node(self.first))
        assert process is not None
        self.cluster.pause(process)
        self.assert_available(failover_s=3)

    def test_cut_off(self) -> None:
        """A primary that is cut off answers its own clients, and the others go on."""
        self.simulation.injector.partition(1 << self.first)
        self.assert_available(failover_s=3)
        self.assertEqual(self.lines[self.first].ask("SET", "k", "v", limit_s=1), "OK")

    def test_lost_answer(self) -> None:
        """The next replica knows the reply of the step, and does not run it again."""
        self.lines[3].ask("SET", "k", "v")
        self.lines[3].send("DEL", "k")
        first = self.node(self.first).replica
        self.cluster.advance(0.1, until=lambda: not first.idle)
        self.cluster.network.cut(self.names[self.first], self.names[3])
        self.assertEqual(self.lines[3].answer(limit_s=7), 1)


class NewClusterTests(RedisCase):
    """A new cluster runs steps at once."""

    def test_a_member_has_never_started(self) -> None:
        """Degraded mode takes writes without it, and renewals keep their timestamp."""
        cluster = SimulatedCluster(1)
        view = [Name(f"10.0.0.{number}:8080") for number in (1, 2, 3)]
        cluster.start(view[:1], view=view)
        node = cluster.nodes[view[0]]
        state = PortState(node.settings, node.runtime.clock)
        line = SimulatedRedisClient(cluster, RedisPort(node, state=state))
        self.assertEqual(line.ask("SET", "k", "v", limit_s=4), "OK")
        [written] = node.replica.antichains.durable("k")
        self.assertEqual(line.ask("EXPIRE", "k", 100), 1)
        self.assertEqual(node.replica.antichains.durable("k")[0].ts, written.ts)
