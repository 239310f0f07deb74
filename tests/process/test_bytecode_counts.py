"""``python -m bench --only bytecodes``: counts repeat, and show a change."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

import twisted_kvs
from bench.bytecodes.counter import MONITORING
from bench.bytecodes.rows import QUICK, measure
from bench.processes import Sandbox
from bench.report import Row

SLOWER_READS = """
from twisted.internet.tcp import Connection

def slower_read(self, read=Connection.doRead):
    for _ in range(100):
        pass
    return read(self)

Connection.doRead = slower_read
"""


class CountTests(SynchronousTestCase):
    """A quick run against a copy of this checkout."""

    skip = None if MONITORING else "needs sys.monitoring"

    def setUp(self) -> None:
        self.other = Path(self.mktemp()).absolute()
        project = Path(twisted_kvs.__file__).parent.parent
        for package in "twisted", "twisted_kvs":
            shutil.copytree(project / package, self.other / package)

    def measure(self, part: str, by: str | None = None) -> list[Row]:
        with Sandbox(parent=self.other) as sandbox:
            plan = replace(QUICK, parts=(part,), checkout=self.other, by=by)
            return list(measure(sandbox, plan))

    def test_a_count_repeats(self) -> None:
        """A forwarded ``SET`` uses all nodes, and their threads."""
        [row] = self.measure("set-other")
        samples: dict[str, Any] = row.samples
        sides = samples["measured"]["by_node"], samples["reference"]["by_node"]
        for ours, theirs in zip(*sides, strict=True):
            self.assertGreater(ours, 1000)
            # Whether ``Thread.start`` must wait for its thread is left to chance.
            self.assertAlmostEqual(ours, theirs, delta=2)

    def test_the_breakdown_names_the_function_that_differs(self) -> None:
        with (self.other / "twisted_kvs/__init__.py").open("a") as module:
            module.write(SLOWER_READS)
        total, *functions = self.measure("get", by="function")
        differing = [
            row.name
            for row in functions
            if row.samples["measured"] != row.samples["reference"]
        ]
        self.assertEqual(
            differing, ["bytecodes.get.twisted_kvs/__init__.py slower_read"]
        )
        assert total.value is not None
        self.assertLess(total.value, 0.9)
