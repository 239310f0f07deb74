"""The memory of a node stays level under a steady load, once its caches are full."""

from __future__ import annotations

import gc
import math
import random
import sys
import tracemalloc
import weakref
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.core.replica.disk import Disk
from twisted_kvs.core.auth.secrets import DEFAULT_SECRET, Secrets
from twisted_kvs.core.causality import Name
from twisted_kvs.core.keys.validation import stored_key
from twisted_kvs.core.replica import pending
from twisted_kvs.core.replica.records import sealed_keys
from twisted_kvs.limits.admission import PortState
from twisted_kvs.metrics import WriteAges
from twisted_kvs.requests.write import retries
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
)
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.thread import CallersThread

NAMES = [Name(f"10.0.0.{number}:8080") for number in (1, 2, 3)]
COMMANDS = (
    *("SET visit:{new} x EX 2", "INCR limit:{new}", "EXPIRE limit:{new} 2"),
    *("HINCRBY basket item{few} 1", "HDEL basket item{other}", "INCR total"),
    *("SET lock:{new} x NX EX 2", "DEL lock:{new}", "GET missing:{new}"),
    *("PUBLISH news:{new} x", "EVAL return(redis.call('del',KEYS[1])) 1 no:{new}"),
)
"""Those of a web site; most keys are used once."""
SMALL_BYTES = 2**14


def blocks_of_sqlite() -> int:
    """
    Count what the connections keep, up to limits that take long to reach: prepared
    statements, and references to their last 200 cursors.
    """
    found = gc.get_objects()
    statements = sum(type(one).__name__ == "Statement" for one in found)
    cursors = sum(type(one) is weakref.ref and one() is None for one in found)
    return 4 * statements + cursors


class SteadyLoad:
    """Three replicas on SQLite, and a new Redis connection for each round."""

    def __init__(self, place: Path) -> None:
        self.cluster = SimulatedCluster(1)
        self.stores = {
            name: SqliteStorage(
                place / str(number),
                name=name,
                fingerprints=Secrets((DEFAULT_SECRET,)).fingerprints,
                thread=CallersThread(),
            )
            for number, name in enumerate(NAMES)
        }
        self.cluster.disks.update(self.stores)  # type: ignore[arg-type] # used alike
        self.cluster.start(NAMES)
        self.cluster.advance(3)
        self._ports = [
            RedisPort(node, state=PortState(node.settings, node.runtime.clock))
            for node in self.cluster.nodes.values()
        ]
        for port in self._ports:
            port.shared.tracer.configure(slow_us=10_000, length=1)
        self._rng = random.Random(1)

    def run(self, rounds: int) -> int:
        """Send ``COMMANDS`` so often; return the blocks that Python then has in use."""
        rng = self._rng
        for _ in range(rounds):
            line = SimulatedRedisClient(self.cluster, rng.choice(self._ports))
            few, other, new = rng.randrange(5), rng.randrange(5), rng.getrandbits(40)
            for command in COMMANDS:
                line.send(*command.format(few=few, other=other, new=new).split())
            self.cluster.advance(0.2)
            replies = line.received()
            assert len(replies) == len(COMMANDS), replies
            assert not any(isinstance(one, RefusedCommand) for one in replies), replies
            line.hang_up()
        # Until the last keys have expired and are compacted.
        self.cluster.advance(20)
        for store in self.stores.values():
            store.flush_memtable()  # Its size goes up and down.
        stored_key.cache_clear()  # Its limit cannot be lowered, and is not reached yet.
        gc.collect()
        # Python keeps up to 4,096 names of attributes there.
        sys._clear_type_cache()
        return sys.getallocatedblocks() - blocks_of_sqlite()

    def close(self) -> None:
        for node in self.cluster.nodes.values():
            node.halt()
        for store in self.stores.values():
            store.close()


class MemoryTests(SynchronousTestCase):
    """Caches have smaller limits here, so that they are soon full."""

    def test_steady_load(self) -> None:
        """Nothing is kept for each command, key, channel or connection."""
        self.patch(pending, "CACHE_BYTES_MAX", SMALL_BYTES)
        self.patch(sealed_keys, "BYTES_MAX", SMALL_BYTES)
        self.patch(sealed_keys, "_MISSED_BYTES_MAX", SMALL_BYTES)
        self.patch(retries, "UNWRITTEN_BYTES_MAX", SMALL_BYTES)
        self.patch(WriteAges, "INTERVAL_S", math.inf)
        load = SteadyLoad(Path(self.mktemp()))
        self.addCleanup(load.close)
        before, rounds = load.run(100), 500
        # The caches go up and down by about 700 blocks, with the sizes of entries.
        # One object for each round at each node would be three blocks a round.
        self.assertLess(load.run(rounds) - before, 2 * rounds)

    def test_long_keys(self) -> None:
        """The cache of keys keeps its limit, whatever their length."""
        self.patch(pending, "CACHE_BYTES_MAX", 2**20)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        for name in "k", "k" * 4000, "\U0001f600" * 1000:
            antichains = pending.PendingSiblings(Disk())
            tracemalloc.clear_traces()
            for number in range(10_000):
                antichains.durable(f"{name}{number}")
            _, peak = tracemalloc.get_traced_memory()
            self.assertLess(peak, 1.1 * 2**20, len(name))
