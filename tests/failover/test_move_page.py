"""``docs/operations/move-from-redis.md``, typed while Django and Celery run."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import time

from tests.apps.programs import HERE
from tests.process.following_case import READY, FollowingCase, url
from tests.process.harness import free_names, wait_until
from tests.process.redis_contents import connect
from tests.process.redis_servers import REPLY_S, Address
from tests.process.timing import TIMED, limit_s
from tests.support.pages import Commands, prints, read_commands
from tests.support.sources import PROJECT

PROGRAM = HERE / "django_site_moving.py"
PAUSE_S = limit_s(5.0)
Processes = list[subprocess.Popen[str]]


class MovePageTests(FollowingCase):
    """A real Redis, and three nodes."""

    def load(self, at: Address, *roles: str) -> Processes:
        """Start processes of the application, which wait before they connect."""
        started = []
        for role in roles:
            process = subprocess.Popen(
                [sys.executable, PROGRAM, role, url(at)],
                cwd=self.directory,
                env={**os.environ, "C_FORCE_ROOT": "1"},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            self.addCleanup(process.__exit__, None, None, None)
            # Not SIGKILL, which would leave the child of a worker behind.
            self.addCleanup(process.terminate)
            started.append(process)
        for process in started:
            assert process.stdout is not None
            self.assertEqual(process.stdout.readline(), "ready\n")
        return started

    def release(self, processes: Processes) -> None:
        """Let the application begin, and wait until it has answered a request."""
        before = len(self.noted("events"))
        for process in processes:
            print(file=process.stdin, flush=True)
        wait_until("a request", lambda: len(self.noted("events")) > before, REPLY_S)

    def noted(self, file: str, kind: str = "") -> list[str]:
        """Return what the application has noted, of one kind."""
        path = self.directory / file
        lines = path.read_text().splitlines() if path.exists() else []
        return [line.split()[-1] for line in lines if line.startswith(kind)]

    def words(self, block: Commands) -> list[str]:
        """Return the arguments of a block's command, with this test's Redis."""
        program, *words = shlex.split(block.text.replace("redis://10.0.0.9", self.url))
        self.assertEqual(program, "kvs")
        return words

    def move(self, old: Processes, to: Address, *blocks: Commands) -> Processes:
        """Follow, verify and switch; return the new processes of the application."""
        follow, verify = blocks
        self.spawn(*self.words(follow))
        self.wait_for(READY)
        self.assertTrue(prints(self.log.read_text(), follow.shown))
        # The keys of the running application keep changing.  If a busy machine slows
        # it down, each key is equal at some time, and the status is 0.
        ended = self.run_kvs(*self.words(verify))
        self.assertIn(ended.returncode, (5,) if TIMED else (0, 5), ended.stderr)
        printed = ended.stdout.decode()
        self.assertTrue(prints(printed, verify.shown) or not ended.returncode, printed)
        new = self.load(to, "web", "worker")
        began = time.monotonic()
        for process in old:
            self.assertIsNone(process.poll())
            process.terminate()
        self.assertEqual([process.wait(REPLY_S) for process in old], [0, 0])
        stopped = time.monotonic()
        self.assertIn("the copy is exact", self.ended(0))
        copied = time.monotonic()
        with connect(*to) as client:
            self.assertGreater(client.llen("celery"), 0)
        self.release(new)
        paused_s = time.monotonic() - began
        print(
            f"paused for {paused_s:.1f} s: {stopped - began:.1f} s to stop, "
            f"{copied - stopped:.1f} s for the last changes"
        )
        self.assertLess(paused_s, PAUSE_S)
        return new

    def audit(self, at: Address) -> None:
        """Check that a store has each session and visit, and no ended session."""
        sessions, ended = self.noted("events", "login"), self.noted("events", "logout")
        [process] = self.load(at, "audit")
        *users, visits = process.communicate("\n".join(["", *sessions]))[0].split()
        self.assertEqual(users, ["-" if one in ended else "ada" for one in sessions])
        self.assertEqual(int(visits), len(self.noted("events", "order")))

    def test_there_and_back(self) -> None:
        """No session and no job is lost, no logout undone, and no job runs twice."""
        page = PROJECT / "docs/operations/move-from-redis.md"
        check, *blocks = read_commands(page)
        names = free_names(3)
        ours = self.start_nodes(names)[0]
        self.environ = {"KVS_NODE": ",".join(names)}
        redis = self.server()
        self.url = url(redis)
        running = self.load(redis, "web", "worker")
        self.release(running)
        wait_until("jobs have run", lambda: len(self.noted("jobs")) > 50, REPLY_S)
        printed = self.kvs(*self.words(check)).decode()
        self.assertTrue(prints(printed, f"Celery, Django ... {check.shown}"), printed)
        running = self.move(running, ours, *blocks[:2])
        web, _ = self.move(running, redis, *blocks[2:])
        time.sleep(2)
        web.terminate()
        self.assertEqual(web.wait(REPLY_S), 0)
        self.audit(redis)
        jobs = sorted(self.noted("events", "order"))
        wait_until(
            "all jobs", lambda: set(self.noted("jobs")) >= set(jobs), 5 * REPLY_S
        )
        self.assertEqual(sorted(self.noted("jobs")), jobs)
