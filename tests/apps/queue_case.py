"""Real nodes with the producers and workers of job queues."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

from tests.process.asking import status
from tests.process.cutting import CUTTABLE, CuttableCase
from tests.process.harness import NodeProcess, free_names, wait_serving, wait_until
from tests.process.redis_servers import Address
from twisted_kvs.cli.demo.children import DISTANT

from .programs import find_programs
from .queue_clients import QueueClient

JOBS_S = 180.0
"""Laravel hands out a job again 90 s after it has reserved it."""
POLL_S = 0.3
FLOWING = 2
"""So many jobs of each producer are under way during a fault."""
REDELIVERY_S = 3.0
"""The primary has undone an unconfirmed pop by then."""
ON_STREAMS = "docket", "faststream", "messenger", "streaq", "taskiq"


class QueueCase(CuttableCase):
    """Three nodes with producers and workers, none of which may exit."""

    command = CUTTABLE
    supervised: tuple[str, ...] = ()
    """The libraries whose workers may exit all the same; they are started again."""

    def begin(self, sites: str = "", **settings: str) -> list[NodeProcess]:
        """
        Start the nodes, and return them with the primary first.

        :param sites: a letter for the site of each node.
        """
        self.clients: list[QueueClient] = []
        self._once_alone: list[Address] = []
        names = free_names(3)
        ports = self.prepare_nodes(names, command=self.command, **settings)
        self.ports = dict(zip(self.nodes, ports, strict=True))
        for node, own in zip(self.nodes, sites, strict=False):
            far = [name for name, site in zip(names, sites, strict=True) if site != own]
            node.settings |= {"KVS_SITE": own, DISTANT: " ".join(far)}
        self.start_prepared()
        primary = self.primary()
        return sorted(self.nodes, key=lambda node: node is not primary)

    def cut_off(self, *alone: NodeProcess | None) -> None:
        """Cut nodes off.  They close their connections, so their workers may exit."""
        super().cut_off(*alone)
        self._once_alone += [self.ports[node] for node in alone if node]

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
                may_exit |= client.server in self._once_alone
                if may_exit and "work" in client.exited():
                    print(f"{client.name} is started again")
                    client.start("work")
                if roles := client.exited():
                    self.fail(f"{client.name} {roles}: {client.printed()[-3000:]}")
            if not (left := awaited()):
                return
            self.assertLess(time.monotonic(), give_up_at, f"still waiting for {left}")
            time.sleep(POLL_S)

    def wait_for_progress(self, only: Sequence[QueueClient] = ()) -> None:
        """Wait until each worker has run a job that is queued from now on."""
        old = {job for client in self.clients for job in client.queued}
        awaited = only or self.clients
        self.wait_for(lambda: [c.name for c in awaited if set(c.ran()) <= old])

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
    """Return all libraries except these."""
    programs = find_programs("queues/*-jobs.*")
    return sorted({path.stem.removesuffix("-jobs") for path in programs} - {*libraries})
