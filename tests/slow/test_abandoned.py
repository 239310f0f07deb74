"""Work that a test has abandoned fails no other test."""

from __future__ import annotations

import gc
import subprocess
import sys
from collections.abc import Callable

from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred, fail
from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from tests.support.sources import PROJECT
from twisted_kvs.core.settings import Settings
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world import disk


class AbandonedTests(SynchronousTestCase):
    """The garbage collector closes coroutines, in any order."""

    def assert_ignored(self, abandon: Callable[[], None], error: type) -> None:
        with capturedLogs() as events:
            abandon()
            # The first collection causes the error, and the second frees its Deferred.
            gc.collect()
            gc.collect()
        failures = [one["log_failure"] for one in events if "log_failure" in one]
        self.assertIn(error, [one.type for one in failures])
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_a_lock(self) -> None:
        """No test fails if a lock's holder is closed and resumes a closed waiter."""

        async def hold(lock: DeferredLock) -> None:
            async with lock:
                await Deferred()

        def abandon() -> None:
            lock = DeferredLock()
            ensureDeferred(holder := hold(lock))
            ensureDeferred(waiter := hold(lock))
            waiter.close()
            holder.close()

        self.assert_ignored(abandon, RuntimeError)

    def test_a_commit(self) -> None:
        """A node drops half a delta when the files of its store are gone."""
        self.patch(disk, "EARLY_EVERY", 1)

        def start() -> Simulation:
            simulation = Simulation(Settings(delta_part_versions_max=1), nodes=2, k=2)
            cluster, (writer, reader) = simulation.cluster, simulation.names
            simulation.injector.partition(1)
            for key in "abcdefgh":
                cluster.client().put(writer, key, 1)
            simulation.injector.heal()
            node = cluster.nodes[reader]
            receiver, replica = node.replication.delta_receiver, node.replica
            cluster.advance(9, until=lambda: receiver.received > 1 and replica.idle)
            return simulation

        self.assert_ignored([start()].clear, AssertionError)

    def test_at_the_exit(self) -> None:
        """Nothing is logged after the last test."""
        lines = (
            "import tests",
            "from twisted.internet.defer import fail",
            "failed = fail(ValueError())",
            "failed.cycle = failed",
        )
        command = sys.executable, "-c", ";".join(lines)
        done = subprocess.run(command, cwd=PROJECT, capture_output=True, check=True)
        self.assertEqual(done.stderr, b"")

    def test_other_errors(self) -> None:
        """An unhandled failure still fails its test."""
        fail(ZeroDivisionError())
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
