"""The benchmark of the width chooses its jobs, and compares their replies."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from bench.processes import RunFailed, Sandbox
from bench.width.rows import QUICK, measure

from .harness import PROJECT


class WidthTests(SynchronousTestCase):
    """A quick run against a copy of this checkout."""

    def setUp(self) -> None:
        self.other = Path(self.mktemp()).absolute()
        for package in "twisted", "twisted_kvs":
            shutil.copytree(PROJECT / package, self.other / package)
        self.names: list[str] = []

    def measure(self, *parts: str) -> None:
        with Sandbox(parent=self.other) as sandbox:
            plan = replace(QUICK, parts=parts, checkout=self.other)
            self.names.extend(row.name for row in measure(sandbox, plan))

    def test_only_the_chosen_jobs_have_rows(self) -> None:
        self.measure("keys.flushdb")
        self.assertEqual(
            self.names,
            ["width_against.keys.flushdb", "width_against.keys.flushdb_reply"],
        )

    def test_another_reply_fails_the_run_after_the_other_jobs(self) -> None:
        """The other checkout replies ``FINE`` to ``XGROUP CREATE``."""
        with (self.other / "twisted_kvs/commands/replies.py").open("a") as module:
            module.write('OK = Status("FINE")\n')
        with self.assertRaisesRegex(RunFailed, r"streams\.xadd: .*OK.* of .*FINE"):
            self.measure("streams.xadd", "streams.xrange")
        self.assertEqual(self.names, ["width_against.streams.xrange"])
