"""
Runs the job queues of other projects against three nodes, through faults.

All libraries share one cluster, and meet each fault together.
"""

from __future__ import annotations

import time

from tests.process.asking import status
from tests.process.harness import wait_until
from tests.process.redis_servers import converse

from .queue_case import (
    ON_STREAMS,
    REDELIVERY_S,
    QueueCase,
    without,
)
from .queue_clients import QueueClient

COUNTING = "bullmq", "channels", "laravel", "rq", "sidekiq"
"""The libraries that send commands which must not run twice."""
ONLY_AT_SITES = "gitea"
"""It is slow to start, so only ``test_queue_sites.py`` runs it."""


class HealthyTests(QueueCase):
    """All nodes reach each other."""

    def test_each_job_once(self) -> None:
        """Workers at two nodes share the jobs, also the scheduled ones."""
        for node in self.begin()[:2]:
            self.connect(node, without(ONLY_AT_SITES))
        with self.flowing("plain"):
            pass
        self.run_jobs("scheduled", [1, 2])
        self.assertEqual(self.repeated(), [])

    def test_rolling_restart(self) -> None:
        """Each job runs once, and only a worker whose own node stops may exit."""
        *others, own = self.begin()
        self.connect(own, without(ONLY_AT_SITES))
        with self.flowing("restart"):
            for node in others:
                self.stop(node)
                self.bring_back(node)
                self.wait_for_progress()
        # These workers wait for jobs: what a busy one does without its server is up to
        # its library.
        time.sleep(REDELIVERY_S)
        self.stop(own)
        self.bring_back(own)
        for client in self.clients:
            client.start("produce")
            client.put("back")
        self.wait_for(self.missing, restarts=True)
        self.assertEqual(self.repeated(), [])


class FaultTests(QueueCase):
    """No job is lost or stuck, and the workers at live nodes go on."""

    # Messenger exits if another consumer, or its own first try, has acknowledged a
    # message; streaq if an increment gets UNKNOWN.
    # arq increments a counter before each job, too; Docket's worker exits when its side
    # has no majority.
    supervised = ("arq", "docket", "messenger", "streaq")

    def test_kill_and_partition(self) -> None:
        """The primary is killed; then the next one is cut off, with its own workers."""
        libraries = without(ONLY_AT_SITES)
        primary, second, third = self.begin()
        self.connect(third, libraries)
        with self.flowing("kill"):
            self.kill(primary)
            self.wait_for_progress()
        self.bring_back(primary)
        self.repeated("kill")
        primary = self.primary()
        self.connect(second if primary is third else primary, libraries)
        with self.flowing("cut"):
            self.cut_off(primary)
            self.wait_for(lambda: status(primary.name)["alive"][1:])
            alone = self.ports[primary]
            self.wait_for_progress(
                [c for c in self.clients if (c.library, c.server) != ("docket", alone)]
            )
            self.cut_off(None)
            self.primary()
        self.repeated("cut")
        self.run_jobs("healed", [0, 0])
        self.assertEqual(self.repeated("healed"), [])

    def lose_increment(self, label: str) -> QueueClient:
        """Let the primary fall silent just as RQ reports the success of a job."""
        primary, own, _ = self.begin()
        (self.directory / "doomed").write_text(str(primary.pid))
        self.connect(own, ["rq"], label)
        [client] = self.clients
        self.run_jobs("next", [0])
        self.assertIn("UNKNOWN", client.printed())
        return client

    def test_unknown_increment(self) -> None:
        """RQ's worker goes on, and lists the job as failed although it has run."""
        client = self.lose_increment("doomed")
        failed = converse(client.server, [["ZCARD", "rq:failed:default"]])
        self.assertEqual((failed.split()[0], self.repeated()), (b":1", []))

    def test_unknown_increment_with_retry(self) -> None:
        """RQ runs the job again if it has a retry left."""
        client = self.lose_increment("retried")
        self.assertEqual(self.repeated(), client.queued[:1])


class UnknownTests(QueueCase):
    """The worst failover: all commands get UNKNOWN that a new primary cannot repeat."""

    command = ("-m", "tests.apps.unsure_node")

    def test_workers_go_on(self) -> None:
        """No worker exits, and each job runs."""
        switch = self.directory / "unsure"
        primary = self.begin(UNSURE_WHILE=str(switch))[0]
        self.connect(primary, without("arq", ONLY_AT_SITES, *ON_STREAMS))
        switch.touch()
        for client in self.clients:
            client.put("plain")
            client.put("scheduled", 1)
        hit = [one for one in self.clients if one.library in COUNTING]
        self.wait_for(lambda: [c.name for c in hit if "UNKNOWN" not in c.printed()])
        switch.unlink()
        self.run_jobs("next", [0])
        self.assertEqual([c for c in self.clients if "UNKNOWN" in c.printed()], hit)

    def test_streaq(self) -> None:
        """A streaQ worker exits on an unknown result; the next one runs the job."""
        if "streaq" not in without():
            self.skipTest("needs streaq")
        switch = self.directory / "unsure"
        self.connect(self.begin(UNSURE_WHILE=str(switch))[0], ["streaq"])
        [client] = self.clients
        switch.touch()
        client.put("plain")
        wait_until("the worker exits", lambda: "work" in client.exited())
        switch.unlink()
        self.wait_for(self.missing, restarts=True)
