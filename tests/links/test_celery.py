"""Celery's tasks travel over a link."""

from __future__ import annotations

import subprocess
import sys

from tests.process.harness import clean_environment
from tests.process.timing import PATIENCE_S

from .clusters import Cluster, ShopsCase, until

APP, ORDERS = "tests.links.celery_app", 50
RULES = "--send orders --receive {shop}:jobs --as {shop}:jobs"
CELERY = (sys.executable, "-m", "celery", "-A", APP)


def environment_at(cluster: Cluster, **more: str) -> dict[str, str]:
    """Return the environment in which Celery has a cluster as its broker."""
    address = cluster.asked.settings["KVS_REDIS_LISTEN"]
    url = f"redis://{address}"
    if cluster.environ:
        url = (
            f"rediss://:{cluster.environ['KVS_TOKEN']}@{address}/0"
            f"?ssl_cert_reqs=required&ssl_ca_certs={cluster.environ['KVS_CA']}"
        )
    return clean_environment({"BROKER_URL": url, **more})


class CeleryTests(ShopsCase):
    """One end queues tasks, and only the other has a worker."""

    def start_worker(
        self, cluster: Cluster, queue: str, **environ: str
    ) -> subprocess.Popen[bytes]:
        options = f"worker -Q {queue} --pool solo --without-mingle --without-gossip"
        with (self.directory / "worker.log").open("ab") as log:
            worker = subprocess.Popen(
                [*CELERY, *options.split()],
                env=environment_at(cluster, **environ),
                cwd=self.directory,
                stdout=log,
                stderr=log,
            )
        self.addCleanup(worker.wait)
        self.addCleanup(worker.kill)
        return worker

    def booked(self) -> list[int]:
        return [*map(int, (self.directory / "booked").read_bytes().split())]

    def test_queued_during_a_cut(self) -> None:
        """Each task runs once and in order, when head office is back."""
        office, shop = self.start_both("--send orders")
        office.kill()
        shop.wait_for("cut")
        environ = environment_at(shop, ORDERS=str(ORDERS))
        subprocess.run([sys.executable, "-m", APP], env=environ, check=True)
        self.assertEqual(shop.links()["shop37"]["waiting"], ORDERS)
        office.start()
        self.start_worker(office, "orders")
        until("the tasks run", lambda: len(self.booked()) >= ORDERS)
        until(
            "none waits", lambda: not (shop.queue("orders") or office.queue("orders"))
        )
        self.assertEqual(self.booked(), [*range(ORDERS)])

    def test_towards_head_office(self) -> None:
        """A shop's task is retried, and its countdown outlasts workers."""
        office, shop = self.start_both(RULES)
        self.check_retry_and_countdown(shop, office, "orders")

    def test_towards_a_shop(self) -> None:
        """A task for a shop is retried, and its countdown outlasts workers."""
        office, shop = self.start_both(RULES)
        self.check_retry_and_countdown(office, shop, "shop37:jobs")

    def check_retry_and_countdown(
        self, source: Cluster, target: Cluster, queue: str
    ) -> None:
        def call(words: str) -> None:
            subprocess.run(
                [*CELERY, "call", f"--queue={queue}", *words.split()],
                env=environment_at(source),
                stdout=subprocess.DEVNULL,
                check=True,
            )

        def wait_until_held(count: int) -> None:
            until(
                f"a worker holds {count} tasks",
                lambda: target.ask("HLEN", "unacked") == count,
            )

        worker = self.start_worker(target, queue)
        call("book_at_third_try --args=[1]")
        until("the retries run", lambda: self.booked() == [1])
        wait_until_held(0)

        # This task is not due in the test, so each worker has it when it ends.
        call("book --args=[2] --countdown=3000")
        wait_until_held(1)
        worker.terminate()
        worker.wait(PATIENCE_S)
        self.assertEqual(len(target.queue(queue)), 1)
        worker = self.start_worker(target, queue)
        wait_until_held(1)

        # This one becomes due when its worker is dead.
        call("book --args=[3] --countdown=5")
        until(
            "the worker has it",
            lambda: target.ask("HLEN", "unacked") == 2 or 3 in self.booked(),
        )
        worker.kill()
        worker.wait()
        self.start_worker(target, queue, VISIBILITY_S="0.1")
        until("the countdown ends", lambda: 3 in self.booked())
        self.assertEqual({*self.booked()}, {1, 3})
