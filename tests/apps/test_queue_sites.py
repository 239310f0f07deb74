"""
Runs job queues at two distant sites, with no setting for any library.
"""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Sequence
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

from tests.process.asking import status
from tests.process.harness import NodeProcess
from tests.process.redis_servers import converse

from .queue_case import ON_STREAMS, QueueCase, without

SITES = "aab"
"""The first node has no clients, so that it can be killed."""
JOINING = "celery", "rq"
CAP_BYTES, PAGE_BYTES, USERS = 4 * 2**20, 50_000, 20
on_lists = partial(without, *ON_STREAMS)


def key_patterns(node: NodeProcess) -> Any:
    """Return what a node says about its key patterns."""
    return status(node.name)["key_patterns"]


class SitesCase(QueueCase):
    """Two distant sites have producers and workers of the same queues."""

    def run_at_both(self, libraries: Sequence[str], **settings: str) -> None:
        """Start the libraries at both sites, and run plain and scheduled jobs once."""
        self.begin(SITES, **settings)
        # A replica that restarts goes to the end of the failover order.
        while (primary := self.primary()) is not self.nodes[0]:
            self.stop(primary)
            self.bring_back(primary)
        for node in self.nodes[1:]:
            self.connect(node, libraries)
        self.run_jobs("job", [0, 0, 2, 3, 4])

    def run_joined(self, node: NodeProcess) -> None:
        """Run a chord of Celery and a dependent job of RQ, from a node's producers."""
        # One at a time: if two parents end together, RQ leaves a dependent job to its
        # next maintenance, also with Redis.
        for client in self.clients:
            if client.server == self.ports[node] and client.library in JOINING:
                client.put("joined")
        self.wait_for(self.missing)

    def get_busy(self, *, idle: str = "") -> None:
        """Let each producer queue two jobs; wait until the first ones have run."""
        # A steady flow would load the nodes so much that RQ hardly gets its turn.
        before = self.runs().total()
        busy = [client for client in self.clients if client.library != idle]
        for client in busy:
            client.put("fault", 2)
            client.put("fault")
        self.wait_for(lambda: self.runs().total() - before < len(busy) / 2)

    def go_on(self) -> None:
        """Wait until a new job of each producer has run."""
        for client in self.clients:
            client.put("fault")
        new = {client.queued[-1] for client in self.clients}
        self.wait_for(lambda: new & self.missing())


class SiteTests(SitesCase):
    """Both sides of a partition go on."""

    supervised = ("arq",)

    def test_no_setting(self) -> None:
        """Each job runs once; through a cut and a kill, none is lost or stuck."""
        self.run_through_faults()

    def test_all_keys_local(self) -> None:
        """The same holds if the operator has made all keys local."""
        self.run_through_faults(KVS_LOCAL_KEYS="*")

    def run_through_faults(self, **settings: str) -> None:
        self.run_at_both(on_lists(), **settings)
        for node in self.nodes[1:]:
            self.run_joined(node)
        self.assertEqual(self.repeated(), [])
        primary, _, far = self.nodes
        self.get_busy()
        self.cut_off(far)
        self.wait_for(lambda: status(far.name)["alive"][1:])
        self.go_on()
        self.get_busy()
        self.cut_off(None)
        self.assertIs(self.primary(), primary)
        self.go_on()
        self.get_busy()
        self.kill(primary)
        self.go_on()
        self.bring_back(primary)
        self.wait_for(self.missing)
        self.repeated("fault")
        self.run_jobs("healed", [2])
        self.assertEqual(self.repeated("healed"), [])

    def test_redis_local(self) -> None:
        """With KVS_REDIS_LOCAL, each job runs once."""
        self.run_at_both(on_lists(), KVS_REDIS_LOCAL="1")
        self.assertEqual(self.repeated(), [])


class StreamTests(SitesCase):
    """The libraries on streams.  Docket needs a majority, and gets no setting."""

    supervised = ("docket", "messenger", "streaq")

    def test_no_setting(self) -> None:
        """Through a cut and a kill, no job is lost or stuck."""
        libraries = sorted(set(ON_STREAMS).intersection(without()))
        if not libraries:
            self.skipTest("needs a library on streams")
        self.run_at_both(libraries)
        self.assertEqual(self.repeated(), [])
        primary, _, far = self.nodes
        self.get_busy()
        self.cut_off(far)
        self.wait_for(lambda: status(far.name)["alive"][1:])
        self.get_busy()
        self.cut_off(None)
        self.assertIs(self.primary(), primary)
        self.go_on()
        self.get_busy()
        self.kill(primary)
        self.go_on()
        self.bring_back(primary)
        self.wait_for(self.missing)
        self.repeated("fault")


class MajorityTests(SitesCase):
    """Docket and Gitea on majority keys, beside Taskiq, sessions and a cache."""

    supervised = ("docket",)

    def browse(self, line: str) -> str:
        """Return the text of a page of Django at the far site."""
        assert self.django.stdin and self.django.stdout
        print(line, file=self.django.stdin, flush=True)
        code, _, text = self.django.stdout.readline().strip().partition(" ")
        self.assertEqual(code, "200", line)
        return text

    def assert_logged_in(self) -> None:
        users = [self.browse(f"/user {session}") for session in self.sessions]
        self.assertEqual(users, ["ada"] * USERS)

    def turn_cache_over(self, node: NodeProcess) -> None:
        """Write twice the cap, while the users go on."""
        for _ in range(2 * CAP_BYTES // PAGE_BYTES // 8):
            self.assert_logged_in()
            pages = [f"page:{next(self.pages)}" for _ in range(8)]
            writes = [["SET", page, bytes(PAGE_BYTES), "EX", 3600] for page in pages]
            self.assertEqual(converse(self.ports[node], writes), b"+OK\r\n" * 9)
            time.sleep(0.3)

    def test_cut_and_kill(self) -> None:
        """No job is lost or stuck, and no active user is logged out."""
        libraries = sorted({"docket", "gitea", "taskiq"}.intersection(without()))
        if not libraries:
            self.skipTest("needs Docket, Gitea or Taskiq")
        self.run_at_both(
            libraries,
            KVS_MAJORITY_KEYS="*_queue,*_queue_unique",
            KVS_LOCAL_KEYS="*",
            KVS_DATA_BYTES_MAX=str(CAP_BYTES),
            KVS_VALUE_BYTES_MAX="1MiB",
            KVS_EVICTION_POLICY="volatile-lru",
        )
        self.assertEqual(self.repeated(), [])
        primary, near, far = self.nodes
        url = "redis://{}:{}".format(*self.ports[far])
        self.django = subprocess.Popen(
            [sys.executable, Path(__file__).with_name("django_site.py"), url],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.addCleanup(self.django.communicate)
        self.sessions = [self.browse("/login") for _ in range(USERS)]
        self.pages = count()
        self.turn_cache_over(near)

        # Gitea's producer exits if its site refuses a job.
        busy = [one for one in self.clients if one.library != "gitea"]
        for client in busy * 2:
            client.put("fault", 3)
        self.cut_off(far)
        self.wait_for(lambda: not key_patterns(far)["majority_keys_wait"])
        for client in self.clients:
            if client in busy or client.server == self.ports[near]:
                client.put("cut")
        self.turn_cache_over(near)
        self.assertEqual(
            converse(self.ports[near], [["KEYS", "*sessions*"]])[:2], b"*0"
        )
        served = {c.queued[-1] for c in self.clients if c.server == self.ports[near]}
        self.wait_for(lambda: served & self.missing())
        self.assert_logged_in()
        self.cut_off(None)
        self.turn_cache_over(near)
        self.wait_for(self.missing)

        # A push that is under way may get UNKNOWN, and Gitea then drops its job.
        self.get_busy(idle="gitea")
        self.kill(primary)
        self.go_on()
        self.bring_back(primary)
        self.wait_for(self.missing)
        self.assert_logged_in()
        self.repeated("fault")
        self.run_jobs("healed", [0, 2])
        self.assertEqual(self.repeated("healed"), [])
