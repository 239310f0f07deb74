"""Nodes whose log is a pipe that is full, from before their start."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from functools import partial
from http.client import HTTPConnection

from tests.process.asking import put, scrape
from tests.process.balancing import is_ready
from tests.process.harness import (
    RUN_TWISTD,
    START_S,
    STOP_S,
    TWIST,
    TWISTD,
    ProcessCase,
    clean_environment,
    free_names,
    patiently,
    wait_until,
)

WITHOUT_NODE = (
    "import sys; sys.modules['klein'] = sys.modules['twisted_kvs.node'] = None;"
)
"""A launcher needs neither."""
LAUNCHER = ("-c", WITHOUT_NODE + RUN_TWISTD, *TWISTD[2:])
SMALL_QUEUE = "from twisted_kvs.service.log import queue; queue.QUEUE_CHARS_MAX = 5000;"
REQUESTS = 200


class UnreadLogTests(ProcessCase):
    """A node answers and ends, whether its log is read or not."""

    def start(self, command: Sequence[str] = TWISTD, **settings: str) -> None:
        """Start a node that logs its requests; return when it is ready."""
        [self.name] = free_names(1)
        reading, writing = os.pipe()
        self.log = self.enterContext(os.fdopen(reading, "rb"))
        os.set_blocking(writing, False)
        with contextlib.suppress(BlockingIOError):
            while True:
                os.write(writing, b"\n" * 4096)
        os.set_blocking(writing, True)
        given = {"IPPORT": self.name, "KVS_LOG_REQUESTS": "1", "KVS_DRAIN_S": "0"}
        self.process = subprocess.Popen(
            [sys.executable, *command, "kvs"],
            cwd=self.directory,
            env=clean_environment(given | settings),
            stdout=writing,
            stderr=writing,
        )
        os.close(writing)
        self.addCleanup(self.process.wait)
        self.addCleanup(self.process.kill)
        wait_until("it is ready", partial(is_ready, self.name), START_S)

    def dropped(self) -> float:
        pattern = r"(?m)^kvs_log_lines_dropped_total\S* (\S+)"
        return sum(map(float, re.findall(pattern, scrape(self.name))))

    def assert_counts(self, command: Sequence[str], **settings: str) -> None:
        """Each request is answered, and its line is written or counted."""
        self.start(("-c", SMALL_QUEUE + command[1], *command[2:]), **settings)
        for n in range(REQUESTS):
            self.assertEqual(patiently(put, self.name, f"key{n}", "v").status, 201)
        dropped = wait_until("the metric counts", self.dropped)
        self.process.terminate()
        text = self.log.read().decode()
        reported = sum(map(int, re.findall(r"(\d+) log lines were dropped", text)))
        self.assertLessEqual(dropped, reported)
        self.assertGreaterEqual(reported + text.count("/kv-store/key"), REQUESTS)
        self.assertIn(f"/kv-store/key{REQUESTS - 1}", text)
        self.assertIn("Server Shut Down.", text.splitlines()[-1])

    def test_lines_are_counted(self) -> None:
        """The metric and the log say how many are lost, and the last ones arrive."""
        self.assert_counts(TWISTD)

    def test_lines_of_a_launcher(self) -> None:
        """The metrics of its groups include the lines that the launcher drops."""
        self.assert_counts(LAUNCHER, KVS_GROUPS="2")

    def test_stop(self) -> None:
        """A node ends in time, although its log is never read."""
        for command, groups in (TWISTD, "1"), (TWIST, "1"), (LAUNCHER, "2"):
            self.start(command, KVS_GROUPS=groups)
            self.process.terminate()
            self.assertIn(self.process.wait(STOP_S), (0, -signal.SIGTERM))

    def lose_store(self, groups: str) -> None:
        self.start(KVS_GROUPS=groups)
        shutil.rmtree(self.directory / "kvs-data")
        host, port = self.name.split(":")
        # The answer would come only with the end of the process.
        with (
            contextlib.closing(HTTPConnection(host, int(port), timeout=0.3)) as line,
            contextlib.suppress(OSError),
        ):
            line.request("PUT", "/kv-store/key", "val=1")
            line.getresponse()

    def test_the_reason_for_an_end(self) -> None:
        """A reader that comes late still gets the critical line."""
        for groups in "1", "2":
            self.lose_store(groups)
            self.assertRegex(
                self.log.read().strip(), rb"critical .*was removed while in use"
            )
            self.assertEqual(self.process.wait(STOP_S), 1)

    def test_an_end_without_a_reader(self) -> None:
        """A node that must not go on does not wait for its log for good."""
        self.lose_store("1")
        self.assertEqual(self.process.wait(STOP_S), 1)
