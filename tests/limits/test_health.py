"""What a load balancer sees: nodes that say when they may be asked."""

from __future__ import annotations

import signal
import subprocess
import sys
import time

from tests.process.asking import ask, get, put
from tests.process.balancing import is_ready
from tests.process.harness import (
    NodeProcess,
    ProcessCase,
    clean_environment,
    free_names,
    start_all,
    wait_until,
)
from tests.process.timing import limit_s
from tests.worst.registers import Registers, number_of

WRITES = 50


class StopTests(ProcessCase):
    """What a node does between the signal to stop and its end."""

    def test_ready_no_more_and_answering(self) -> None:
        """
        After SIGTERM a node is at once not ready, but answers until the drain ends.
        """
        [name] = free_names(1)
        node = self.node(name, KVS_DRAIN_S="3")
        node.start()
        node.ready()
        self.assertTrue(is_ready(name))
        began = time.monotonic()
        node.signal(signal.SIGTERM)
        wait_until("it says so", lambda: not is_ready(name), limit_s(2.0))
        self.assertEqual(ask(name, "GET", "/health/live").status, 200)
        self.assertEqual(put(name, "key", "value").status, 201)
        node.ended()
        self.assertGreater(time.monotonic() - began, 3)

    def test_stop_under_load(self) -> None:
        """
        A node stops in time, and has every acknowledged write when it starts again.
        """
        names = free_names(2)
        self.cluster(names, 2)
        node, other = self.nodes
        load = Registers([node.name], writers=4)
        with load.running():
            wait_until("clients write", lambda: len(load.dots()) > WRITES)
            node.stop()
        self.assertLessEqual(set(load.statuses), {200, 201, 503})
        other.kill()
        start_all([node])
        for key, number in load.acknowledged().items():
            value = get(node.name, key).fields["value"]
            self.assertGreaterEqual(number_of(key, value), number)

    def test_told_twice(self) -> None:
        """A second signal ends the node at once, without a traceback."""
        [name] = free_names(1)
        node = self.node(name, KVS_DRAIN_S="300")
        node.start()
        node.ready()
        # No SIGINT: what runs in the background of a shell may ignore it.
        node.signal(signal.SIGTERM)
        wait_until("it leaves", lambda: not is_ready(name), 2.0)
        node.signal(signal.SIGTERM)
        self.assertIn(node.ended(), (0, -signal.SIGTERM))
        self.assertIn("second signal to stop", node.log_text)


class HealthcheckTests(ProcessCase):
    """What an engine runs in a container to see whether its node lives."""

    def test_it_follows_the_node(self) -> None:
        """
        The health check exits with 0 while the node answers, and otherwise with 1 and a
        line that says why.
        """
        [name] = free_names(1)
        # On all addresses, as a container's node listens.
        node = self.node(name, KVS_LISTEN=f"tcp:{name.rpartition(':')[2]}")
        self.assertEqual(self.check(node)[0], 1)
        node.start()
        node.ready()
        self.assertEqual(self.check(node), (0, ""))
        node.kill()
        status, said = self.check(node)
        self.assertEqual(status, 1)
        self.assertRegex(said, r"\Athe node does not answer: [^\n]+\n\Z")

    def check(
        self, node: NodeProcess, module: str = "twisted_kvs.service.healthcheck"
    ) -> tuple[int, str]:
        """Run it in the node's environment; give its exit status and what it said."""
        done = subprocess.run(
            [sys.executable, "-m", module],
            env=clean_environment(node.settings),
            capture_output=True,
            text=True,
            check=False,
        )
        return done.returncode, done.stderr
