"""Real nodes with TLS at sites that are far apart (R39 to R41)."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.process.harness import CONVERGE_S, PROJECT
from tests.process.timing import TIMED
from twisted_kvs.peers.transport import CONNECTION_IDLE_S

from .lab import Lab, SiteNode, laboratory
from .links import Link
from .measurements import (
    BACKLOG_BYTES,
    CUT,
    SETTLE_S,
    THIN,
    Record,
    added_ms,
    clients,
    cut_and_heal,
    idle_bytes_per_s,
    latencies,
)

CUT_S = 180.0
ADDED_MS_MAX = 5 if TIMED else 40
LOCKS = 20


class SitesCase(SynchronousTestCase):
    """A test with a laboratory."""


class LatencyTests(SitesCase):
    """No command waits for another site."""

    def assert_local(self, layout: str) -> None:
        with laboratory(Path(), layout, Link()) as lab:
            records = latencies(lab, (0, 80, 250), turns=5)
            for round_trip_ms, record in records.items():
                self.assertEqual(record.errors, [])
                added = added_ms(records[0], record)
                slow = {key: ms for key, ms in added.items() if ms > ADDED_MS_MAX}
                self.assertEqual(slow, {}, f"at {round_trip_ms} ms: {slow}")
            with clients(lab, Record()) as record:
                for round_trip_ms in (250, 80):
                    lab.set_links(Link(round_trip_ms=round_trip_ms, loss=0.02))
                    time.sleep(15)
            self.assertEqual(record.errors, [])

    def test_two_sites(self) -> None:
        """With 2 + 2 nodes, distance slows no command, and 2 % loss fails none."""
        self.assert_local("2+2")

    def test_three_sites(self) -> None:
        """With 1 + 1 + 1 nodes, distance slows no command, and 2 % loss fails none."""
        self.assert_local("1+1+1")


class LockTests(SitesCase):
    """Without ``KVS_SITE`` a lock has one holder, however far apart the nodes are."""

    def assert_exclusive(self, link: Link) -> None:
        with (
            laboratory(Path(), "1+1", link, named=False) as lab,
            ExitStack() as stack,
            ThreadPoolExecutor(2 * LOCKS) as pool,
        ):
            time.sleep(SETTLE_S)
            calls = [stack.enter_context(node.redis()) for node in lab.nodes * LOCKS]
            list(pool.map(lambda call: call(b"GET warm"), calls))
            # The nodes close their spare connections, and must make new ones.
            time.sleep(CONNECTION_IDLE_S + 2)

            def lock(number: int) -> bytes:
                # Each node asks first for half of the locks.
                time.sleep(0.2 if number % 4 in (1, 2) else 0)
                return calls[number](b"SET lock%d 1 NX" % (number // 2))

            replies = list(pool.map(lock, range(2 * LOCKS)))
            pairs = [sorted(replies[n : n + 2]) for n in range(0, 2 * LOCKS, 2)]
            self.assertEqual(pairs, [[b"$-1", b"+OK"]] * LOCKS)

    def test_140_ms(self) -> None:
        """Each lock is granted once at a round trip of 140 ms."""
        self.assert_exclusive(Link(round_trip_ms=140))

    def test_300_ms(self) -> None:
        """Each lock is granted once at a round trip of 300 ms."""
        self.assert_exclusive(Link(round_trip_ms=300))


class ThinLinkTests(SitesCase):
    """Nodes use the link between two sites sparingly."""

    def test_idle(self) -> None:
        """Idle nodes send at most 2 kB/s, and believe no member dead."""
        with laboratory(Path(), "2+2", THIN) as lab:
            with clients(lab, Record()):
                time.sleep(SETTLE_S)
            dead = lab.logged("believed dead")
            self.assertLessEqual(idle_bytes_per_s(lab, THIN, 60), 2000)
            self.assertEqual(lab.logged("believed dead"), dead)

    def test_catching_up(self) -> None:
        """After a cut the missing writes cross the link once, and no command fails."""
        with laboratory(Path(), "2+2", THIN) as lab:
            found = cut_and_heal(lab, CUT_S)
            self.assertEqual(found.record.errors, [])
            self.assertLess(found.link_bytes, 2 * BACKLOG_BYTES)
            self.assertLess(found.seconds, CONVERGE_S)


class DjangoTests(SitesCase):
    """Django with a cache, sessions and a rate limit at two sites."""

    def start_django(self, node: SiteNode, stack: ExitStack) -> Callable[[str], str]:
        """Start Django beside a node; return a function that requests a path."""
        with node.process.place.inside():
            process = subprocess.Popen(
                [sys.executable, PROJECT / "tests/apps/django_site.py", node.redis_url],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
        stack.enter_context(process)

        def request(line: str) -> str:
            assert process.stdout is not None
            print(line, file=process.stdin, flush=True)
            status, _, text = process.stdout.readline().strip().partition(" ")
            self.assertEqual(status, "200", f"{line} at {node.label} has failed")
            return text

        return request

    def test_cut(self) -> None:
        """No request fails; after the heal, counts add up and a logout stays."""
        with laboratory(Path(), "2+2", THIN) as lab, ExitStack() as stack:
            self.run_through_cut(lab, [self.start_django(n, stack) for n in lab.nodes])

    def run_through_cut(self, lab: Lab, apps: list[Callable[[str], str]]) -> None:
        def browse(seconds: float) -> int:
            until, visits = time.monotonic() + seconds, 0
            while time.monotonic() < until:
                for app in apps:
                    app("/news")
                    app("/visit")
                    self.assertEqual(app(f"/user {app('/login')}"), "ada")
                visits += len(apps)
                time.sleep(0.5)
            return visits

        session = apps[0]("/login")
        visits = browse(SETTLE_S)
        lab.set_links(CUT)
        apps[0](f"/logout {session}")
        visits += browse(CUT_S)
        self.assertEqual(apps[-1](f"/user {session}"), "ada", "the link is not cut")
        lab.set_links(THIN)
        healed_at = time.monotonic()
        visits += browse(8)
        time.sleep(max(1, healed_at + 10 - time.monotonic()))
        for app in apps:
            self.assertEqual(app("/counts"), f"{visits} {visits}")
            self.assertEqual(app(f"/user {session}"), "")
