"""Simulated replicas with many long values, and a count of the bytes that they load."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable
from typing import Any

from tests.support.eviction.capped import CappedCase
from twisted_kvs.commands import steps
from twisted_kvs.commands.meter import BYTE_US
from twisted_kvs.commands.node_state import open_values
from twisted_kvs.core import unread, versions
from twisted_kvs.core.queries import listing
from twisted_kvs.core.replica import long_values
from twisted_kvs.core.versions import Outline, Version
from twisted_kvs.node import Node
from twisted_kvs.operators import conflicts
from twisted_kvs.requests.write import long_batches, long_writes
from twisted_kvs.runtime import slices
from twisted_kvs.simulation.world.disk import SimulatedDisk
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
)

SIZE = 10_000
VALUE = "v\n" * (SIZE // 2)
"""A text with escapes, whose stored length does not tell its own."""
STORED = 3 * SIZE // 2 + 300
"""A bound for the stored bytes of one value."""
KEYS = 16
FEW = 7 * STORED
"""What a replica may load in one turn, or hold at once.  It has ``KEYS`` values."""
Words = tuple[str | int, ...]
WRITES: dict[str, Callable[[str, int], Words]] = {
    "string": lambda key, _: ("SET", key, VALUE, "EX", 10**6),
    "hash": lambda key, _: ("HSET", key, "1", VALUE),
    "list": lambda key, _: ("RPUSH", key, VALUE),
}
CONCURRENT: dict[str, Callable[[str, int], Words]] = {
    "string": lambda key, side: ("EXPIRE", key, 2 * 10**6 + side),
    "hash": lambda key, side: ("HSET", key, f"side{side}", side),
    "list": lambda key, side: ("RPUSH", key, side),
}
"""What each side of a partition does to a key, so that it gets two long siblings."""
_TUNED = {"data_bytes_max": None, "compact_bytes": SIZE, "compact_turn_s": 1e-9}


class Loads:
    """The long values that one node's event loop has loaded since ``reset``."""

    def __init__(self, node: Node) -> None:
        disk = node.storage
        assert isinstance(disk, SimulatedDisk)
        load = disk.load
        self._by_turn, self._values = Counter[float](), list[bytes]()
        self.kept = 0
        """The most bytes that were in memory at once."""

        def counted(outline: Outline) -> Version:
            version = load(outline)
            self._by_turn[disk.clock.seconds()] += version.length
            # Beside this list and ``getrefcount``, only the comprehension refers to
            # a value that the node has dropped.
            self._values = [v for v in self._values if sys.getrefcount(v) > 3]
            self._values.append(version.value or b"")
            self.kept = max(self.kept, sum(map(len, self._values)))
            return version

        vars(disk)["load"] = counted

    def reset(self) -> None:
        self._by_turn, self._values, self.kept = Counter(), [], 0

    @property
    def total(self) -> int:
        return self._by_turn.total()

    @property
    def in_one_turn(self) -> int:
        return max(self._by_turn.values(), default=0)


class LoadsCase(CappedCase):
    """Two replicas, which cache no long value, and may load two in a turn."""

    def begin(self, policy: str = "noeviction", **tuned: Any) -> None:
        self.patch(unread, "LOADED_BYTES_MAX", 2 * SIZE)
        self.patch(listing, "READ_BYTES_MAX", SIZE)
        self.patch(long_values, "CACHE_BYTES_MAX", 1)
        self.patch(open_values, "BYTES_MAX", 1)
        self.patch(steps, "REQUEST_US", BYTE_US * SIZE)
        for module in long_writes, long_batches:
            self.patch(module, "LARGE_BYTES", SIZE)
        self.patch(versions, "_MERGED_BYTES_MAX", SIZE)
        # Virtual time does not pass during work, so let each slice end at once.
        self.patch(conflicts, "UNITS_MAX", 2)
        for name, value in ("SLICE_S", 0.0), ("REST_S", 0.001), ("LOOK_US", 20):
            self.patch(slices, name, value)
        # The checkers' copies of the values would count as kept.
        self.patch(SimulatedDisk, "_remember", lambda *_: None)
        self.start_capped(policy, 2, **{**_TUNED, **tuned})
        self.cluster.advance(3)
        self.line = self.connect(0)
        self.loads = [Loads(self.node(at)) for at in range(2)]

    def run_each(self, line: SimulatedRedisClient, commands: list[Words]) -> None:
        """Run commands in a pipeline; each must succeed."""
        for words in commands:
            line.send(*words)
        replies = list[object]()

        def has_all() -> bool:
            replies.extend(line.received())
            return len(replies) == len(commands)

        self.cluster.advance(60, until=has_all)
        self.assertEqual(len(replies), len(commands))
        self.assertEqual([r for r in replies if isinstance(r, RefusedCommand)], [])

    def store(self, kind: str, keys: list[str], *, siblings: bool = False) -> None:
        """Give each key a long value, and let the replicas come to rest."""
        self.run_each(self.line, [WRITES[kind](key, 0) for key in keys])
        if siblings:
            self.cluster.advance(1)
            self.cut_off(1)
            self.cluster.advance(5)
            for side in range(2):
                writes = [CONCURRENT[kind](key, side) for key in keys]
                self.run_each(self.connect(side), writes)
            self.cluster.network.heal()
            self.cluster.advance(10)
            self.assertEqual(len(self.node(0).replica.antichains.durable(keys[-1])), 2)
            self.line = self.connect(0)
        self.cluster.advance(6)
        self.reset()

    def reset(self) -> None:
        for loads in self.loads:
            loads.reset()

    def transact(self, commands: list[Words]) -> Any:
        """Run commands in one transaction, and return its reply."""
        self.run_each(self.line, [("MULTI",), *commands])
        return self.line.ask("EXEC", limit_s=30)

    def assert_bounded(self, what: object = "") -> None:
        """Check that no replica has loaded many values in a turn, or has kept many."""
        for loads in self.loads:
            self.assertLessEqual(loads.in_one_turn, FEW, what)
            self.assertLessEqual(loads.kept, FEW, what)

    def assert_unread(self, what: object = "") -> None:
        """Check that no replica has loaded a value."""
        self.assertEqual([loads.total for loads in self.loads], [0, 0], what)
