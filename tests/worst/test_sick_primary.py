"""
The primary is paused or killed again and again, under Redis clients at all nodes.

No acknowledged write is lost or doubled.
"""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from statistics import median

from tests.process.asking import ask, status
from tests.process.harness import NodeProcess, free_names, start_all, wait_until
from tests.process.redis_servers import RedisServersCase
from tests.process.timing import PATIENCE_S

from .case import WorstCase

PAUSES = 100
KILLS = 20
TAKES_OVER = "is now the primary"


class SickPrimaryTests(WorstCase, RedisServersCase):
    """Three replicas and a proxy."""

    def setUp(self) -> None:
        super().setUp()
        from .writers import Writer, connect

        self.chance = random.Random(1)
        self.names = free_names(4)
        self.ports = self.start_nodes(self.names)
        self.clients = [connect(port) for port in self.ports]
        self.writers = [
            Writer(name, connect(port))
            for name, port in zip(self.names, self.ports, strict=True)
        ]
        for client in *self.clients, *[one.client for one in self.writers]:
            self.addCleanup(client.close)

    @contextmanager
    def load(self) -> Iterator[None]:
        stop = threading.Event()
        threads = [threading.Thread(target=w.run, args=[stop]) for w in self.writers]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.join()

    def primary(self) -> int:
        """Wait until all nodes are ready and there is one primary; return its index."""

        def look() -> list[int]:
            ready = [ask(name, "GET", "/health/ready").status for name in self.names]
            answers = [ask(name, "GET", "/health/primary") for name in self.names]
            found = [at for at, one in enumerate(answers) if one.status == 200]
            return found if len(found) == 1 and set(ready) == {200} else []

        return wait_until("one primary", look, PATIENCE_S)[0]

    def takeovers(self) -> int:
        return sum(node.log_text.count(TAKES_OVER) for node in self.nodes)

    def assert_each_write_once(self) -> None:
        def vectors() -> list[object]:
            return [status(name)["version_vector"] for name in self.names[:3]]

        wait_until("equal replicas", lambda: _are_equal(vectors()), PATIENCE_S)
        client, done = self.clients[0], {}
        for command in "SET", "RPUSH", "INCR":
            done[command] = [
                w for one in self.writers for w in one.acknowledged[command]
            ]
        self.assertEqual([key for key in done["SET"] if not client.exists(key)], [])
        pushed = Counter(client.lrange("q", 0, -1))
        self.assertEqual([word for word in done["RPUSH"] if not pushed[word]], [])
        self.assertEqual([word for word, times in pushed.items() if times > 1], [])
        increments = int(client.get("n") or 0)
        self.assertGreaterEqual(increments, len(done["INCR"]))
        self.assertLessEqual(increments, sum(one.sent["INCR"] for one in self.writers))
        sent, written = (
            sum(w.sent.total() for w in self.writers),
            map(len, done.values()),
        )
        print(f"{sum(written)} of {sent} writes acknowledged")

    def test_pauses(self) -> None:
        """A client of the primary also sees what another has set during the pause."""
        failovers = 0
        with self.load():
            for turn in range(PAUSES):
                at, key, before = self.primary(), f"k{turn}", self.takeovers()
                own, other = self.clients[at], self.clients[(at + 1 + turn % 3) % 4]
                other.set(key, "old")
                own.get(key)
                with _paused(self.nodes[at], self.chance.uniform(0.3, 2.5)) as resume:
                    other.set(key, "new")
                    resume()
                    own.append(key, "+")
                self.primary()
                # On a busy machine, a long pause may be long enough for a failover.
                if self.takeovers() == before:
                    self.assertEqual(other.get(key), "new+")
                else:
                    failovers += 1
        self.assertLessEqual(failovers, PAUSES // 4)
        self.assert_each_write_once()
        print(f"{PAUSES} pauses, {failovers} of them with a failover")

    def test_kills(self) -> None:
        gaps = []
        with self.load():
            for _ in range(KILLS):
                at = self.primary()
                time.sleep(self.chance.uniform(0.2, 0.6))
                self.nodes[at].kill()
                killed_at = time.monotonic()
                others = self.writers[:at] + self.writers[at + 1 :]
                while min(one.answered_at for one in others) < killed_at:
                    self.assertLess(time.monotonic() - killed_at, PATIENCE_S)
                    time.sleep(0.002)
                gaps.append(time.monotonic() - killed_at)
                start_all([self.nodes[at]])
            self.primary()
        self.assert_each_write_once()
        print(f"writes resume after {median(gaps):.3f} s; at most {max(gaps):.3f} s")


def _are_equal(values: list[object]) -> bool:
    return all(one == values[0] for one in values)


@contextmanager
def _paused(node: NodeProcess, seconds: float) -> Iterator[Callable[[], None]]:
    """Pause a node for a while; yield a function that ends the pause sooner."""
    timer = threading.Timer(seconds, node.resume)
    node.pause()
    timer.start()
    try:
        yield node.resume
    finally:
        timer.cancel()
        node.resume()
