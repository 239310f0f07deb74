"""Mirrors leave a tenth of the cap free, and their deletes always get through."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any, TypeVar

from twisted.internet.defer import DeferredList, ensureDeferred
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.commands.collection_chunks import CollectionChunk
from twisted_kvs.commands.list_chunks import SequenceChunk
from twisted_kvs.core.causality import Name
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.errors import CapReached
from twisted_kvs.core.keys.link_rules import PARTS, LinkRules
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.core.settings import Settings
from twisted_kvs.eviction import census
from twisted_kvs.limits.admission import PortState
from twisted_kvs.links.ends.store import UNLIMITED, LinkStore, Record, record_key
from twisted_kvs.node import Node
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient

_T = TypeVar("_T")
CAP, MIRRORS_MAX, MB = 100_000, 90_000, 10**6
LIST = ValueKind.LIST
RULES = LinkRules("shop7", pull=("price:",), send=("orders",))


def capped(policy: str = "noeviction", cap: int | None = CAP) -> Settings:
    """Return the settings of a shop's node."""
    return Settings(data_bytes_max=cap, eviction_policy=policy, link=RULES)


def price(number: int, size: int = 1000) -> Write:
    """Return a write whose key and value take ``size`` bytes."""
    key = f"price:{number:04}"
    return Write(key, b'"%s"' % (b"x" * (size - len(key) - 2)))


def fields(count: int, content: bytes, *, before: int = 0) -> CollectionChunk:
    """Return a hash, or a later chunk of one."""
    items = {b"%06d" % n: content for n in range(before, before + count)}
    return CollectionChunk(ValueKind.HASH, items, before)


class RoomCase(SynchronousTestCase):
    """A cluster whose last node gets the writes of a link."""

    def start(self, *settings: Settings, k: int = 3) -> None:
        names = [Name(f"10.0.0.{n + 1}:8080") for n in range(len(settings))]
        self.cluster = cluster = SimulatedCluster(0, k=k)
        cluster.own_settings = dict(zip(names, settings, strict=True))
        cluster.start(names)
        cluster.advance(5)
        self.primary: Node = cluster.nodes[names[0]]
        self.store = LinkStore(cluster.nodes[names[-1]])
        self.assertTrue(self.primary.primary_order.is_primary)
        state = PortState(settings[0], self.primary.runtime.clock)
        self.redis = SimulatedRedisClient(cluster, RedisPort(self.primary, state=state))
        self.guard = Record[int](record_key("mirror", ""), [], "").condition

    def wait(self, work: Coroutine[Any, Any, _T]) -> _T:
        return self.cluster.wait(ensureDeferred(work), limit_s=10)

    async def takes(self, *writes: Write) -> bool:
        try:
            await self.store.write(self.guard, *writes, for_mirror=True)
        except CapReached:
            return False
        return True

    def mirror(self, *writes: Write) -> bool:
        """Write as a mirror; return whether there was room."""
        return self.wait(self.takes(*writes))

    def flood(self) -> int:
        """Try to mirror more than the cap; return how many bytes were taken."""
        batches = [[price(n + m) for m in range(5)] for n in range(0, 120, 5)]
        return 5000 * sum([self.mirror(*batch) for batch in batches])

    def room(self, *, for_mirror: bool = True) -> int:
        return self.wait(self.store.room(for_mirror=for_mirror))

    def set_own(self, prefix: str, count: int, *options: str | int) -> None:
        """Write about 1,000 bytes to each of some keys of the cluster itself."""
        for n in range(count):
            self.redis.ask("SET", f"{prefix}{n:04}", "x" * 990, *options)

    def count(self, prefix: str) -> int:
        keys: Any = self.redis.ask("KEYS", f"{prefix}*")
        return len(keys)


class LimitTests(RoomCase):
    """How much a mirror may write."""

    def test_a_flood_leaves_a_tenth(self) -> None:
        """A mirror stops at nine tenths of the cap, and clients still write."""
        self.start(capped())
        self.assertEqual(self.flood(), MIRRORS_MAX)
        self.set_own("sale:", 9)
        self.assertEqual(self.count("sale:"), 9)

    def test_the_error_names_cause_and_remedy(self) -> None:
        """The error names the limit and the setting."""
        self.start(capped())
        writing = self.store.write(price(0, CAP), for_mirror=True)
        with self.assertRaisesRegex(CapReached, "90000 of 100000.*KVS_DATA_BYTES_MAX"):
            self.wait(writing)

    def test_one_batch_cannot_overshoot(self) -> None:
        """A batch that is too large is refused as a whole."""
        self.start(capped())
        self.assertFalse(self.mirror(*map(price, range(91))))
        self.assertEqual(self.count("price:"), 0)

    def test_many_mirrors_at_once_cannot_overshoot(self) -> None:
        """Writes that arrive in one turn share the room."""
        for policy in "noeviction", "allkeys-lru":
            self.start(capped(policy))

            async def all_at_once() -> None:
                writes = [
                    self.store.write(price(n, 10_000), for_mirror=True)
                    for n in range(30)
                ]
                await DeferredList([*map(ensureDeferred, writes)], consumeErrors=True)

            self.wait(all_at_once())
            self.assertEqual(self.count("price:"), 9, policy)

    def test_a_proxy_has_the_limit_of_its_replicas(self) -> None:
        """A proxy without a cap gets the answers of the primary."""
        self.start(capped(), capped(cap=None), k=1)
        self.assertEqual(self.room(), MIRRORS_MAX)
        self.assertEqual(self.flood(), MIRRORS_MAX)
        self.assertEqual((self.room(), self.room(for_mirror=False)), (0, 10_000))

    def test_the_smallest_cap_of_a_replica_holds(self) -> None:
        """A primary without a cap respects the caps of other replicas."""
        self.start(capped(cap=None), capped("allkeys-lru"), capped(cap=2 * CAP))
        self.assertEqual(self.room(), MIRRORS_MAX)
        self.assertEqual(self.flood(), MIRRORS_MAX)

    def test_no_cap_means_no_limit(self) -> None:
        """A cluster without a cap takes everything."""
        self.start(capped(cap=None))
        self.assertEqual(self.flood(), 120_000)
        self.assertEqual([self.room(), self.room(for_mirror=False)], [UNLIMITED] * 2)

    def test_a_write_gets_the_room_that_was_promised(self) -> None:
        """Under each policy, the room is the size of the largest new key."""
        for policy in "noeviction", "allkeys-lru", "volatile-ttl":
            self.start(capped(policy))
            self.set_own("own:", 20)
            self.set_own("cache:", 20, "EX", 100)
            self.assertTrue(self.mirror(price(0)))
            room = self.room()
            self.assertFalse(self.mirror(price(1, room + 1)), policy)
            self.assertTrue(self.mirror(price(1, room)), policy)

    def test_chunks_count_as_they_are_stored(self) -> None:
        """The pages of a large hash stay within the limit."""
        self.start(capped())
        for before in range(0, 20_000, 1000):
            self.mirror(Write(f"{PARTS}a", fields(1000, b"1", before=before).pack()))
        self.assertTrue(
            CAP // 2 < self.primary.eviction.readable_size.durable_bytes <= MIRRORS_MAX
        )

    def test_hashes_count_as_they_are_stored(self) -> None:
        """Five hashes fit as a request, but not in the store."""
        self.start(capped())
        hashes = [Write(f"price:{n}", fields(900, b"1").pack()) for n in range(5)]
        self.assertFalse(self.mirror(*hashes))
        self.assertTrue(self.mirror(*hashes[:3]))

    def test_commands_have_the_same_limit(self) -> None:
        """A command that adds data is refused; one that frees data passes."""
        self.start(capped(), capped(), k=1)
        self.flood()

        def run(*words: bytes) -> object:
            return self.wait(self.store.run((0, words), for_mirror=True))

        with self.assertRaisesRegex(CapReached, "a tenth"):
            run(b"HSET", b"price:all", b"tea", b"3")
        self.assertEqual(run(b"SET", b"price:0000", b"3"), ["OK"])
        self.assertEqual(run(b"HSET", b"price:all", b"tea", b"3"), [1])

    def test_mirrors_stop_before_the_disk_is_full(self) -> None:
        """Other writers still have room when the disk stops mirrors."""
        self.start(capped(cap=None))
        reserve = self.primary.storage._reserve
        reserve.is_nearly_full, reserve._full_size, reserve._usable = True, MB, 2 * MB
        self.assertEqual((self.room(), self.room(for_mirror=False)), (0, 500_000))
        with self.assertRaisesRegex(CapReached, "disk of .* is nearly full"):
            self.wait(self.store.write(price(0), for_mirror=True))


class CacheTests(RoomCase):
    """Only the data that the policy cannot evict counts."""

    def test_a_full_cache_takes_its_prices(self) -> None:
        """A cache evicts its keys for a mirror, but keeps a tenth of them."""
        self.start(capped("allkeys-lru"))
        self.set_own("cache:", 150)
        self.assertEqual(self.room(), MIRRORS_MAX)
        self.assertEqual(self.flood(), MIRRORS_MAX)
        self.cluster.advance(3)
        self.assertIn(self.count("cache:"), range(8, 11))

    def test_a_flood_evicts_nothing_from_the_last_tenth(self) -> None:
        """The baskets of head office survive the flood of a shop."""
        self.start(capped("volatile-lru"))
        self.set_own("basket:", 9, "EX", 3600)
        self.assertEqual(self.flood(), MIRRORS_MAX)
        self.assertEqual(self.count("basket:"), 9)

    def test_keys_that_cannot_be_evicted_count(self) -> None:
        """These are keys without a TTL, and the lists of links with their rows."""
        self.start(capped("volatile-lru"))
        self.assertEqual(self.room(), MIRRORS_MAX)
        self.set_own("own:", 20)
        for name in "orders", "cached":
            self.redis.ask("LPUSH", name, *["x" * 500] * 40)
        self.redis.ask("EXPIRE", "cached", 3600)
        self.cluster.advance(2)
        self.assertIn(self.room(), range(47_000, 50_000))

    def test_deletes_give_room_at_once(self) -> None:
        """A mirror need not wait for the next census to use freed room."""
        self.start(capped("allkeys-lru"))
        self.set_own("cache:", 100)
        self.flood()
        self.assertTrue(self.mirror(Write("price:0000")))
        self.assertTrue(self.mirror(price(500)))

    def test_a_large_cache_is_counted_in_slices(self) -> None:
        """A large write waits for the count; a small one goes by the last count."""
        self.patch(census, "SLICE_QUERIES", 1)
        self.start(capped("allkeys-lru"))
        self.redis.ask("MSET", *[f"c:{n // 2:0400}" for n in range(600)])
        self.assertEqual(self.flood(), MIRRORS_MAX)
        self.mirror(*[Write(price(n).key) for n in range(5)])
        self.cluster.advance(5)
        self.patch(census, "SLICE_QUERIES", 0)
        self.assertTrue(self.mirror(price(0, 500)))
        large = ensureDeferred(self.takes(price(1, 2000)))
        self.cluster.advance(1)
        self.assertNoResult(large)
        self.patch(census, "SLICE_QUERIES", 1)
        self.assertTrue(self.cluster.wait(large, limit_s=5))


class AboveTheCapTests(RoomCase):
    """What a mirror may write although there is no room."""

    def fill(self) -> None:
        """Bring the data far above the cap, as the end of a partition can."""
        self.redis.ask("SET", "own", "x" * 2 * CAP)
        self.cluster.advance(1)
        self.assertTrue(self.primary.eviction.evictor.refuses)

    def restart(self) -> None:
        """Start a new process, which is another writer in the history of a CRDT."""
        self.cluster.kill(self.primary.me, keep_disk=True)
        self.cluster.start([self.primary.me])
        self.cluster.advance(5)
        self.store = LinkStore(self.cluster.nodes[self.primary.me])

    def test_deletes_and_records_pass(self) -> None:
        """A mirror deletes keys and stores its progress, but adds no key."""
        self.start(capped())
        self.mirror(price(0))
        self.fill()
        record = Record[int](record_key("mirror", "other"), [], "")
        self.assertTrue(self.mirror(record.replacement(range(50)), Write("price:0000")))
        self.assertFalse(self.mirror(price(0)))

    def test_overwrites_that_do_not_grow_pass(self) -> None:
        """Values of each kind are replaced, unless they grow."""

        def values(content: bytes) -> list[Write]:
            expiring = fields(5, content)._replace(expiries={b"000001": 2**52})
            return [
                Write("price:string", b'"%s"' % content),
                Write("price:hash", fields(5, content).pack()),
                Write("price:expiring", expiring.pack()),
                Write("price:short", SequenceChunk(LIST, [content] * 5, []).pack()),
            ]

        self.start(capped())
        self.assertTrue(self.mirror(*values(b"3.50")))
        self.fill()
        self.restart()
        for content in b"3.60", b"3.70", b"4":
            refused = [one.key for one in values(content) if not self.mirror(one)]
            self.assertEqual(refused, [], content)
        self.cluster.advance(5)
        self.assertFalse(any(map(self.mirror, values(b"40"))))

    def test_a_replaced_list_frees_its_rows(self) -> None:
        """A string may take the room of the list that it replaces."""
        self.start(capped())
        self.mirror(Write("price:a", SequenceChunk(LIST, [b"3.50"] * 500, []).pack()))
        self.fill()
        self.assertTrue(self.mirror(Write("price:a", b'"%s"' % (b"x" * 10_000))))

    def test_a_finished_large_value_is_renamed(self) -> None:
        """A copy that is complete gets its name, also a longer one."""
        self.start(capped())
        for before in 0, 1000:
            part = fields(1000, b"1", before=before).pack()
            self.assertTrue(self.mirror(Write(f"{PARTS}a", part)))
        self.fill()
        rename = 0, [b"RENAME", f"{PARTS}a".encode(), b"price:" + b"x" * 100]
        self.wait(self.store.run(rename, only_if=(self.guard,), for_mirror=True))
        self.assertEqual(self.redis.ask("HLEN", "price:" + "x" * 100), 2000)
