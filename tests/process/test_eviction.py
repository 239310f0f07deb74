"""Three real nodes get ten times their cap, through a partition and a ``kill -9``."""

from __future__ import annotations

import contextlib
import random
import threading
import time
from itertools import count
from pathlib import Path

from .asking import status
from .cutting import CuttableCase
from .harness import MIB, free_names, wait_serving, wait_until
from .redis_servers import converse

CAP = 100 * 10**6
FILES_MAX = CAP + max(2 * CAP, 64 * MIB)
"""The disk space that ``docs/operations/deployment.md`` asks for."""
VALUE_BYTES, TOGETHER = 10_000, 20
TURNOVER_S = 4.0
"""The least time in which a cap's worth is written: reads need gossip to count."""
HOT = [f"hot{number}" for number in range(10)]


class CacheTests(CuttableCase):
    """Three nodes with a cap."""

    def test_ten_times_the_cap(self) -> None:
        """No write fails, the files stay small, read keys stay, and replicas agree."""
        self.ports = self.start_cuttable(
            free_names(3),
            KVS_DATA_BYTES_MAX=str(CAP),
            KVS_EVICTION_POLICY="allkeys-lru",
            KVS_VALUE_BYTES_MAX="1mb",
        )
        self.numbers, self.largest = count(), 0
        self.watch_files()
        converse(self.ports[0], [["SET", key, "hot"] for key in HOT])
        wait_until("the replicas agree", self.agree)
        first, _, last = self.nodes
        self.write(2, at=[0], read_at=[1])
        self.cut_off(last)
        self.write(3, at=[0, 2], read_at=[1, 2])
        self.cut_off(None)
        self.write(1.5, at=[0], read_at=[2])
        self.kill(first)
        self.write(2, at=[1], read_at=[2])
        self.start(first)
        self.write(1.5, at=[1], read_at=[2])
        wait_serving(first.name)
        wait_until("the replicas agree", self.agree, 120)
        self.read([0, 1, 2])
        for node in self.nodes:
            found = status(node.name)
            self.assertEqual(found["hash_mismatches"], 0)
            self.assertGreater(found["data"]["bytes"], CAP / 5)
        print(f"the files of a node took at most {self.largest:,} bytes")
        self.assertLess(self.largest, FILES_MAX)

    def write(self, caps: float, *, at: list[int], read_at: list[int]) -> None:
        """Write so many times the cap, while the hot keys are read at other nodes."""
        size = VALUE_BYTES * TOGETHER
        for turn in range(int(caps * CAP / size)):
            until = time.monotonic() + TURNOVER_S * size / CAP
            sets = [
                ["SET", f"key{next(self.numbers)}", random.randbytes(VALUE_BYTES)]
                for _ in range(TOGETHER)
            ]
            replies = converse(self.ports[at[turn % len(at)]], sets)
            self.assertEqual(replies, b"+OK\r\n" * (TOGETHER + 1))
            if turn % 3 == 0:
                self.read(read_at)
            time.sleep(max(0, until - time.monotonic()))

    def read(self, at: list[int]) -> None:
        """Check that some nodes have the hot keys."""
        for number in at:
            replies = converse(self.ports[number], [["READONLY"], ["MGET", *HOT]])
            self.assertEqual(replies.count(b"hot"), len(HOT), replies)

    def agree(self) -> bool:
        """Whether all nodes have the same data, below the cap and compacted."""
        found = [status(node.name) for node in self.nodes]
        return all(
            one["version_vector"] == found[0]["version_vector"]
            and one["data"]["bytes"] == found[0]["data"]["bytes"] <= CAP
            and not one["data"]["tombstone_bytes"]
            for one in found
        )

    def watch_files(self) -> None:
        """Keep the greatest size of any data directory in ``largest``."""
        ended = threading.Event()

        def watch() -> None:
            while not ended.wait(0.1):
                for node in self.nodes:
                    with contextlib.suppress(FileNotFoundError):
                        files = Path(node.settings["KVS_DATA_DIR"]).iterdir()
                        size = sum(file.stat().st_size for file in files)
                        self.largest = max(self.largest, size)

        watcher = threading.Thread(target=watch)
        watcher.start()
        self.addCleanup(watcher.join)
        self.addCleanup(ended.set)
