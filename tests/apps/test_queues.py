"""
Runs the job queues of other projects against three nodes, through faults.

``KVS_QUEUE_TESTS`` chooses the libraries, such as ``celery rq`` or ``*``.  They share
one cluster, and meet each fault together.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

from tests.process.asking import status
from tests.process.cutting import CUTTABLE, CuttableCase
from tests.process.harness import NodeProcess, free_names, wait_serving, wait_until
from tests.process.redis_servers import converse
from twisted_kvs.cli.demo.children import DISTANT

from .queue_clients import QueueClient
from .test_applications import find_programs

CHOSEN = os.environ.get("KVS_QUEUE_TESTS", "").split()
JOBS_S = 180.0
"""Laravel hands out a job again 90 s after it has reserved it."""
POLL_S = 0.3
FLOWING = 2
"""So many jobs of each producer are under way during a fault."""
REDELIVERY_S = 3.0
"""The primary has undone an unconfirmed pop by then."""
ON_STREAMS = "docket", "faststream", "messenger", "streaq", "taskiq"
COUNTING = "bullmq", "channels", "laravel", "rq", "sidekiq"
"""The libraries that send commands which must not run twice."""
ONLY_AT_SITES = "gitea"
"""It is slow to start, so only ``test_queue_sites.py`` runs it."""


class QueueCase(CuttableCase):
    """Three nodes with producers and workers, none of which may exit."""

    skip = None if CHOSEN else "needs other software; KVS_QUEUE_TESTS turns it on"
    command = CUTTABLE
    supervised: tuple[str, ...] = ()
    """The libraries whose workers may exit all the same; they are started again."""

    def begin(self, sites: str = "", **settings: str) -> list[NodeProcess]:
        """
        Start the nodes, and return them with the primary first.

        :param sites: a letter for the site of each node.
        """
        self.clients: list[QueueClient] = []
        names = free_names(3)
        ports = self.prepare_nodes(names, command=self.command, **settings)
        self.ports = dict(zip(self.nodes, ports, strict=True))
        for node, own in zip(self.nodes, sites, strict=False):
            far = [name for name, site in zip(names, sites, strict=True) if site != own]
            node.settings |= {"KVS_SITE": own, DISTANT: " ".join(far)}
        self.start_prepared()
        primary = self.primary()
        return sorted(self.nodes, key=lambda node: node is not primary)

    def primary(self) -> NodeProcess:
        """Wait until all nodes reach each other and name one primary; return it."""

        def agreed() -> str | None:
            found = [status(node.name) for node in self.nodes]
            names = {one["primary"] if len(one["alive"]) == 3 else "" for one in found}
            return names.pop() if len(names) == 1 else None

        return self.named(wait_until("the nodes agree on the primary", agreed))

    def connect(
        self, node: NodeProcess, libraries: Sequence[str], label: str = "first"
    ) -> None:
        """Start a producer and a worker of each library; wait until they run jobs."""
        programs = find_programs(*(f"queues/{name}-jobs.*" for name in libraries))
        self.assertTrue(programs, f"no program matches {libraries}")
        for program in programs:
            client = QueueClient(program, self.ports[node], self.directory)
            self.addCleanup(client.end, "work", "produce")
            self.clients.append(client)
            client.start("work", "produce")
            client.put(label)
        self.wait_for(self.missing)

    def runs(self, label: str = "") -> Counter[str]:
        """Count how often each job with a label has run."""
        return Counter(name for client in self.clients for name in client.ran(label))

    def missing(self) -> set[str]:
        """Return the jobs that were given to a producer, and have not run."""
        return {job for one in self.clients for job in one.queued} - set(self.runs())

    def wait_for(self, awaited: Callable[[], object], restarts: bool = False) -> None:
        """
        Poll until ``awaited`` returns nothing.

        :param restarts: whether a worker may exit; it is then started again.
        """
        give_up_at = time.monotonic() + JOBS_S
        while True:
            for client in self.clients:
                may_exit = restarts or client.library in self.supervised
                if may_exit and "work" in client.exited():
                    print(f"{client.name} is started again")
                    client.start("work")
                if roles := client.exited():
                    self.fail(f"{client.name} {roles}: {client.printed()[-3000:]}")
            if not (left := awaited()):
                return
            self.assertLess(time.monotonic(), give_up_at, f"still waiting for {left}")
            time.sleep(POLL_S)

    def wait_for_progress(self) -> None:
        """Wait until each worker has run a job that is queued from now on."""
        old = {job for client in self.clients for job in client.queued}
        self.wait_for(lambda: [c.name for c in self.clients if set(c.ran()) <= old])

    @contextmanager
    def flowing(self, label: str) -> Iterator[None]:
        """Keep all workers busy during the block; then wait until each job has run."""
        ended = Event()

        def produce() -> None:
            while not ended.wait(POLL_S):
                missing = self.missing()
                for client in self.clients:
                    if len(missing.intersection(client.queued)) < FLOWING:
                        client.put(label)

        with ThreadPoolExecutor(1) as pool:
            producing = pool.submit(produce)
            try:
                self.wait_for_progress()
                yield
            finally:
                ended.set()
            producing.result()
        self.wait_for(self.missing)

    def run_jobs(self, label: str, delays_s: Sequence[int]) -> None:
        """Let each producer queue a job for each delay; wait until all have run."""
        for delay_s in delays_s:
            for client in self.clients:
                client.put(label, delay_s)
        self.wait_for(self.missing)

    def repeated(self, label: str = "") -> list[str]:
        """Return the jobs with a label that have run more than once."""
        time.sleep(REDELIVERY_S)
        # A second copy of a job would stand before these.
        self.run_jobs("last", [0])
        runs = self.runs(label)
        repeated = sorted(name for name, count in runs.items() if count > 1)
        libraries = Counter(name.split(":")[1].split("-")[0] for name in repeated)
        print(f"{label or 'all'}: {len(runs)} jobs, repeated: {dict(libraries)}")
        return repeated

    def bring_back(self, node: NodeProcess) -> None:
        """Start a node, and wait until it serves."""
        self.start(node)
        node.ready()
        wait_serving(node.name)
        self.primary()


def without(*libraries: str) -> list[str]:
    """Return the chosen libraries except these."""
    programs = find_programs(*(f"queues/{name}-jobs.*" for name in CHOSEN))
    return sorted({path.stem.removesuffix("-jobs") for path in programs} - {*libraries})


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
    supervised = ("messenger", "streaq")

    def test_kill_and_partition(self) -> None:
        """The primary is killed; then the next one is cut off, with its own workers."""
        # arq increments a counter before each job, and exits if that gets UNKNOWN.
        libraries = without("arq", ONLY_AT_SITES)
        # As the manual says: else both sides give BullMQ's jobs the same ids.
        primary, second, third = self.begin(KVS_ID_KEYS="bull:*:id")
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
            self.wait_for_progress()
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
        """Its worker exits; the next one runs the job."""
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
