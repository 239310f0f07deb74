"""The five commands of "Run it in production", typed on hosts of their own."""

from __future__ import annotations

import contextlib
import re
import subprocess
import sys
from functools import partial
from pathlib import Path
from subprocess import PIPE

from tests.apps.programs import TASKS
from tests.hosts.network import DIES_WITH_US, NETWORK, Host, Network
from tests.process.harness import FAULTS, NodesCase, clean_environment, wait_until
from tests.support.pages import read_commands
from tests.support.sources import PROJECT

PATIENCE_S = 120.0
PRODUCER = """
import asyncio, itertools, sys
from bullmq import Queue
from redis import RedisError

async def main(url, name):
    queue = Queue("jobs", {"connection": url})
    for number in itertools.count():
        try:
            await queue.add(f"job:{name}:{number}", {})
            print(f"job:{name}:{number}", flush=True)
        except RedisError as error:
            print(type(error))
        await asyncio.sleep(0.3)

asyncio.run(main(*sys.argv[1:]))
"""
WORKER = """
import asyncio, sys
from bullmq import Worker

async def run(job, _):
    print(job.name, flush=True)

async def main():
    await Worker("jobs", run, {"connection": sys.argv[1], "autorun": False}).run()

asyncio.run(main())
"""
SETTINGS = """
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = URL
OWN = "django.core.cache.backends.redis.RedisCache"
CACHES = {
    "default": {"BACKEND": OWN, "LOCATION": URL},
    "other": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL},
}
"""
VISITOR = """
from tasks import add
from settings import URL
from django.core.cache import caches
import redis

print("sum", add.delay(1, 2).get(timeout=90), redis.from_url(URL).incr("n"), end=" ")
print(*[caches[name].get_or_set(name, name) for name in caches])
"""


class FiveCommandsTests(NodesCase):
    """Three machines, each with a node and a balancer; no file is edited."""

    has_tls = True

    def setUp(self) -> None:
        super().setUp()
        self.network = Network(3)
        self.addCleanup(self.network.close)
        self.hosts, self.top = self.network.hosts, self.directory / "Ann's shop"
        self.top.mkdir()
        (self.top / ".venv").symlink_to(Path(sys.executable).parent.parent)
        init, *self.serve, balancer = [
            line.replace("10.0.0", NETWORK)
            for block in read_commands(PROJECT / "docs/guide/production.md")
            if "test_sites" not in block.setting
            for line in block.text.splitlines()
            if re.match(r"\S*kvs (init|serve)|haproxy", line)
        ][:5]
        [self.url] = re.findall(r"rediss:\S+", self.shell(self.hosts[0], init))
        self.running = {host: self.start_node(host) for host in self.hosts}
        self.wait_for_primary()
        for host in self.hosts:
            self.spawn(host, "balancer", *balancer.split())
            wait_until("it listens", partial(self.shell, host, "ss -ltn | grep 6378"))

    def shell(self, host: Host, line: str) -> str:
        with host.place.inside():
            return subprocess.run(
                ["bash", "-c", line],
                cwd=self.top,
                env=clean_environment({}),
                stdout=PIPE,
                text=True,
                check=False,
            ).stdout

    def spawn(self, host: Host, log: str, *command: str) -> subprocess.Popen[bytes]:
        with host.place.inside(), (self.top / log).open("a") as output:
            process = subprocess.Popen(
                [*DIES_WITH_US, *command],
                cwd=self.top,
                env=clean_environment({}),
                stdout=output,
                stderr=output,
            )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def start_node(self, host: Host) -> subprocess.Popen[bytes]:
        return self.spawn(host, "nodes", *self.serve[self.hosts.index(host)].split())

    def wait_for_primary(self) -> Host:
        """Return the primary that ``kvs status`` names, once all replicas serve."""

        def find() -> list[Host]:
            line = ". kvs-cluster/client.env; .venv/bin/kvs status 2>&1"
            status = self.shell(self.hosts[0], line)
            named = [one for one in self.hosts if f"primary: {one.name}" in status]
            return named if status.count("replica  serving") == 3 else []

        return wait_until("all replicas serve", find, PATIENCE_S)[0]

    def jobs(self, log: str, producer: str = "") -> set[str]:
        text = (self.top / log).read_text()
        return set(re.findall(rf"job:{producer}[\d.]*:\d+", text))

    def go_on(self) -> None:
        """Wait until each machine has added ten more jobs."""
        before = {one.address: self.jobs("added", one.address) for one in self.hosts}
        wait_until(
            "all machines add jobs",
            lambda: all(
                len(self.jobs("added", at) - old) >= 10 for at, old in before.items()
            ),
            PATIENCE_S,
        )

    def test_no_job_is_lost(self) -> None:
        """BullMQ runs each added job, through kill -9 of the primary and a cut."""
        python = sys.executable, "-c"
        producers = [
            self.spawn(host, "added", *python, PRODUCER, self.url, host.address)
            for host in self.hosts
        ]
        worker = self.spawn(self.hosts[0], "ran", *python, WORKER, self.url)
        self.go_on()
        killed = self.wait_for_primary()
        self.running[killed].kill()
        self.go_on()
        self.start_node(killed)
        alone = self.wait_for_primary()
        self.network.cut([alone], [one for one in self.hosts if one is not alone])
        self.go_on()
        self.network.heal()
        self.wait_for_primary()
        self.go_on()
        for producer in producers:
            producer.kill()
        with contextlib.suppress(AssertionError):
            wait_until(
                "all ran", lambda: self.jobs("added") <= self.jobs("ran"), PATIENCE_S
            )
        self.assertIsNone(worker.poll(), (self.top / "ran").read_text()[-2000:])
        self.assertEqual(self.jobs("added") - self.jobs("ran"), set())
        log = (self.top / "nodes").read_text()
        self.assertNotRegex(log, FAULTS)
        self.assertNotIn("repeat jobs", log)

    def test_url(self) -> None:
        """redis-py, Celery and both caches of Django take the URL as it is."""
        (self.top / "settings.py").write_text(f"URL = {self.url!r}{SETTINGS}")
        (self.top / "tasks.py").write_text(TASKS)
        host, celery = (
            self.hosts[0],
            ["-m", "celery", "-A", "tasks", "worker", "-P", "solo"],
        )
        self.spawn(host, "celery", sys.executable, *celery)
        self.spawn(host, "site", sys.executable, "-c", VISITOR).wait(PATIENCE_S)
        self.assertEqual((self.top / "site").read_text(), "sum 3 1 default other\n")
