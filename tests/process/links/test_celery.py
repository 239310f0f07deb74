"""Celery's tasks travel over a link."""

from __future__ import annotations

import subprocess
import sys

from tests.process.harness import clean_environment

from .clusters import ShopsCase, until

APP, ORDERS = "tests.process.links.celery_app", 50


class CeleryTests(ShopsCase):
    """The shop queues tasks, and only head office has a worker."""

    def test_queued_during_a_cut(self) -> None:
        """Each task runs once and in order, when head office is back."""
        office, shop = self.start_both("--send orders")
        office.kill()
        shop.wait_for("cut")
        url = f"redis://{shop.asked.settings['KVS_REDIS_LISTEN']}"
        environ = clean_environment({"BROKER_URL": url, "ORDERS": str(ORDERS)})
        subprocess.run([sys.executable, "-m", APP], env=environ, check=True)
        self.assertEqual(shop.links()["shop37"]["waiting"], ORDERS)
        office.start()
        url = (
            f"rediss://:{office.environ['KVS_TOKEN']}"
            f"@{office.asked.settings['KVS_REDIS_LISTEN']}/0"
            f"?ssl_cert_reqs=required&ssl_ca_certs={office.environ['KVS_CA']}"
        )
        options = "worker -Q orders --pool solo --without-mingle --without-gossip"
        with (self.directory / "worker.log").open("wb") as log:
            worker = subprocess.Popen(
                [sys.executable, "-m", "celery", "-A", APP, *options.split()],
                env=clean_environment({"BROKER_URL": url}),
                cwd=self.directory,
                stdout=log,
                stderr=log,
            )
        self.addCleanup(worker.wait)
        self.addCleanup(worker.kill)

        def booked() -> list[int]:
            return [*map(int, (self.directory / "booked").read_bytes().split())]

        until("the tasks run", lambda: len(booked()) >= ORDERS)
        until(
            "none waits", lambda: not (shop.queue("orders") or office.queue("orders"))
        )
        self.assertEqual(booked(), [*range(ORDERS)])
