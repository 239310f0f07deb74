"""The primary's disk stalls: strace holds up each sync of its process (R38)."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from unittest import SkipTest

from .asking import status
from .harness import NodeProcess, free_names, wait_until
from .machines import wait_ready
from .redis_servers import RedisServersCase

SYNCS = "fsync,fdatasync"
STALL = "-e", f"trace={SYNCS}", "-e", f"inject={SYNCS}:delay_enter=600000000"


def common_primary(*nodes: NodeProcess) -> str | None:
    """Return the primary, if all these nodes name the same."""
    first, *others = {status(node.name)["primary"] for node in nodes}
    return None if others else first


class StalledPrimaryTests(RedisServersCase):
    """Three replicas, and redis-py without options at the two healthy ones."""

    if sys.platform != "linux" or not shutil.which("strace"):
        skip = "needs strace"

    def stall(self, node: NodeProcess) -> Callable[[], None]:
        """Let no sync of a node end; return the function that ends the stall."""
        tracer = subprocess.Popen(
            ["strace", "-qq", "-f", "-o", "/dev/null", *STALL, "-p", str(node.pid)]
        )
        self.addCleanup(tracer.wait)
        self.addCleanup(tracer.kill)

        def is_attached() -> bool:
            if tracer.poll() is not None:
                raise SkipTest("strace may not attach to a process here")
            threads = Path(f"/proc/{node.pid}/task").glob("*/status")
            return all(f"TracerPid:\t{tracer.pid}\n" in t.read_text() for t in threads)

        wait_until("strace has attached", is_attached)
        return tracer.kill

    def test_failover(self) -> None:
        """Another replica takes over, and the old primary returns as a replica."""
        # The quick tests import this module, and do without redis-py.
        import redis

        def reply(command: Callable[[], object]) -> object:
            try:
                return command()
            except redis.ResponseError as error:
                self.assertIn("UNKNOWN", str(error))
                return None

        ports = dict(zip(names := free_names(3), self.start_nodes(names), strict=True))
        wait_ready(*self.nodes)
        sick = self.named(wait_until("a primary", lambda: common_primary(*self.nodes)))
        healthy = [node for node in self.nodes if node is not sick]
        clients = [redis.Redis(*ports[node.name]) for node in (*healthy, sick)]
        for client in clients:
            self.addCleanup(client.close)
        one, other, at_sick = clients
        self.assertEqual(one.incr("before"), 1)

        recover = self.stall(sick)
        with ThreadPoolExecutor(4) as pool:
            written = pool.submit(one.set, "key", "during")
            counted = pool.submit(reply, partial(other.incr, "counter"))
            locks = [
                pool.submit(reply, partial(client.set, "lock", number, nx=True))
                for number, client in enumerate((one, other))
            ]
            self.assertEqual(other.get("before"), b"1")
        self.assertTrue(written.result())
        counted.result()
        winners = [b"%d" % number for number, won in enumerate(locks) if won.result()]
        self.assertLessEqual(len(winners), 1)
        successor = wait_until("a successor", lambda: common_primary(*healthy))
        self.assertNotEqual(successor, sick.name)
        self.assertIn("this node's disk stalls", sick.log_text)
        self.assertEqual(other.get("key"), b"during")
        self.assertEqual([one.incr("before"), other.incr("before")], [2, 3])
        self.assertTrue(other.set("key", "after"))

        def have_converged() -> bool:
            first, *others = [status(name)["version_vector"] for name in names]
            return others == [first, first]

        recover()
        wait_until("all replicas have the same writes", have_converged)
        wait_until("one primary", lambda: common_primary(*self.nodes) == successor)
        for client in one, at_sick:
            found = client.mget("key", "before", "lock", "counter")
            self.assertEqual(found[:2], [b"after", b"3"])
            self.assertIn(found[2], winners or [b"0", b"1", None])
