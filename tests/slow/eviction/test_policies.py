"""What one node does at its cap, under each policy."""

from __future__ import annotations

from tests.support.eviction.capped import CAP, VALUE, CappedCase
from twisted_kvs.cli.admin.status_table import status_table
from twisted_kvs.core.settings import EVICTION_POLICIES
from twisted_kvs.eviction import victims
from twisted_kvs.simulation.world.redis_client import encode_command

OOM = "OOM command not allowed when used memory > 'maxmemory'"


class RefusalTests(CappedCase):
    """Under ``noeviction``, a full cluster takes no more data."""

    def setUp(self) -> None:
        self.start_capped("noeviction", 4)
        self.ask("SADD", "set", "a", "b", "c")
        self.fill("k", 99)
        self.ask("SET", "last", VALUE * 5)
        self.cluster.advance(1)

    def test_writes_fail(self) -> None:
        """
        Writes fail at the primary, another replica and a proxy; nothing is evicted.
        """
        script = "redis.call('get', 'last') redis.pcall('set', 'new', 1)"
        for at in (0, 1, 3):
            for command in ("SET", "new", 1), ("INCR", "new"), ("EVAL", script, 0):
                self.assert_refused(self.connect(at).ask(*command), OOM)
            answer = self.client().put(self.names[at], "new", 1)
            self.assertEqual(answer.status, 507)
            self.assertIn(b"KVS_DATA_BYTES_MAX", answer.body)
        self.assertEqual(len(self.held()), 101)
        self.assertTrue(self.figures()["refuses_writes"])

    def test_removals_work(self) -> None:
        """Removals and TTLs work at the cap, and a delete makes room again."""
        self.assertEqual(self.ask("SREM", "set", "a"), 1)
        self.assertIn(self.ask("SPOP", "set"), (b"b", b"c"))
        self.assertEqual(self.ask("EXPIRE", "k0000", 100), 1)
        self.assertEqual(self.ask("EVAL", "return redis.call('del', 'k0001')", 0), 1)
        self.assertEqual(self.client().delete(self.names[3], "k0002").status, 200)
        self.assert_refused(self.ask("SET", "new", 1), OOM)
        self.assertEqual(self.ask("DEL", "last"), 1)
        self.assertEqual(self.ask("SET", "new", 1), "OK")

    def test_reads_in_a_pipeline(self) -> None:
        """A GET is answered although the SET before it fails."""
        line = self.connect()
        line.ask("GET", "k0000")
        line.write(encode_command("SET", "new", 1) + encode_command("GET", "k0000"))
        self.cluster.advance(1)
        refused, found = line.received()
        self.assert_refused(refused, OOM)
        self.assertEqual(found, VALUE.encode())


class PolicyTests(CappedCase):
    """Which keys go."""

    def test_each_policy_keeps_the_cap(self) -> None:
        """No write fails, little room is wasted, and the tombstones go."""
        for policy in EVICTION_POLICIES[1:]:
            self.start_capped(policy)
            self.fill("k", 300, "EX", 1000)
            self.assertLessEqual(len(self.held()), 101, policy)
            self.cluster.advance(10)
            figures = self.figures()
            self.assertTrue(0.95 * CAP < figures["bytes"] <= CAP, figures)
            self.assertEqual(figures["evicted_keys"], 300 - len(self.held()))
            self.assertEqual(figures["tombstone_bytes"], 0)

    def test_lru(self) -> None:
        """Reads, writes and renewals are uses; a look at the type or TTL is none."""
        self.start_capped("allkeys-lru")
        self.fill("k", 90)
        for command in (
            *("GET k0000", "MGET k0001", "TOUCH k0002", "EXPIRE k0003 99"),
            *("SET k0004 new", "TTL k0006", "TYPE k0007", "OBJECT IDLETIME k0008"),
        ):
            self.ask(*command.split())
        self.client().get(self.names[0], "k0005")
        self.fill("new", 50)
        self.assertEqual(self.held("k000"), [f"k000{n}" for n in range(6)])
        self.fill("newer", 100)
        self.assertEqual(self.held("k"), [])

    def test_more_candidates_than_memory(self) -> None:
        """Keys that were read once, long ago, are found again."""
        self.patch(victims, "POOL_MAX", 80)
        self.start_capped("allkeys-lru")
        self.fill("k", 90)
        self.ask("MGET", *self.held())
        self.fill("new", 600)
        self.assertEqual(self.held("k"), [])

    def test_volatile(self) -> None:
        """Only keys with a TTL go; without any, writes fail until a key gets one."""
        for policy in EVICTION_POLICIES[3:]:
            self.start_capped(policy)
            self.fill("kept", 50)
            self.fill("cached", 150, "EX", 1000)
            self.fill("more", 51)
            self.assert_refused(self.ask("SET", "new", 1), OOM)
            self.assertEqual(len(self.held("kept") + self.held("more")), 101)
            self.ask("EXPIRE", "kept0000", 1000)
            self.ask("EXPIRE", "kept0001", 1000)
            self.assertEqual(self.ask("SET", "new", 1), "OK", policy)
            self.ask("SET", "large", VALUE * 5)
            self.assert_refused(self.ask("SET", "newer", 2), OOM)

    def test_ttl(self) -> None:
        """``volatile-ttl`` evicts what expires first."""
        self.start_capped("volatile-ttl")
        self.fill("long", 40, "EX", 9000)
        self.fill("short", 40, "EX", 100)
        self.fill("medium", 100, "EX", 1000)
        self.assertEqual((len(self.held("long")), self.held("short")), (40, []))

    def test_collections(self) -> None:
        """Hashes and counters are evicted whole, and can be made again."""
        self.start_capped("allkeys-lru")
        self.ask("HSET", "hash", "a", VALUE, "b", VALUE)
        self.ask("INCRBY", "counter", 5)
        self.fill("k", 110)
        self.assertEqual(self.ask("EXISTS", "hash", "counter"), 0)
        self.assertEqual(self.ask("INCR", "counter"), 1)

    def test_lower_cap(self) -> None:
        """A node that starts with too much data evicts without any write."""
        self.start_capped("allkeys-lru")
        self.fill("k", 90)
        self.restart(0, data_bytes_max=CAP // 10)
        self.assertEqual(self.held(), [f"k{n:04}" for n in range(81, 90)])


class ReportTests(CappedCase):
    """What clients and operators see of it."""

    def test_redis(self) -> None:
        """INFO, CONFIG GET and OBJECT IDLETIME have the figures."""
        self.start_capped("allkeys-lru")
        self.fill("k", 120)
        self.cluster.advance(7)
        self.assertEqual(self.ask("OBJECT", "IDLETIME", "k0119"), 7)
        self.ask("GET", "k0119")
        self.assertEqual(self.ask("OBJECT", "IDLETIME", "k0119"), 0)
        self.assertEqual(
            self.ask("CONFIG", "GET", "maxmemory*"),
            [b"maxmemory", b"100000", b"maxmemory-policy", b"allkeys-lru"],
        )
        count, text = len(self.held()), str(self.ask("INFO"))
        for line in (
            *(f"used_memory:{997 * count}", f"evicted_keys:{120 - count}"),
            *("maxmemory:100000", "maxmemory_policy:allkeys-lru"),
        ):
            self.assertIn(line, text)

    def test_event(self) -> None:
        """A subscriber at a proxy gets ``evicted`` for each key, and no ``del``."""
        self.start_capped("allkeys-lru", 4)
        self.ask("SET", "stable", 1)
        self.ask("HSET", "hash", "a", 1)
        self.cluster.advance(5)
        line = self.connect(3)
        line.ask("SUBSCRIBE", "__keyevent@0__:evicted")
        line.ask("SUBSCRIBE", "__keyevent@0__:del")
        self.fill("k", 105)
        self.cluster.advance(10)
        gone = {"stable", "hash", *[f"k{n:04}" for n in range(105)]} - {*self.held()}
        wanted = [[b"message", b"__keyevent@0__:evicted", k.encode()] for k in gone]
        self.assertCountEqual(line.received(), wanted)

    def test_different_caps(self) -> None:
        """``kvs status`` names the other node, and the smallest cap holds for all."""
        self.start_capped("allkeys-lru", 3)
        self.restart(2, data_bytes_max=CAP // 2)
        self.fill("k", 80)
        self.cluster.advance(3)
        self.assertLessEqual(self.figures()["bytes"], CAP // 2)
        status = self.node(0).reports.status()
        self.assertIn(f"{self.names[2]} HAS ANOTHER CAP", status_table(status))
        self.assertIn("of 97.7 KiB, allkeys-lru", status_table(status))
