"""The pytest plugin, in runs of pytest: with the guide's tests, and the example's."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys

from tests.support.pages import MARK_OR_BLOCK
from tests.support.sources import PROJECT

from .harness import ProcessCase, wait_until
from .pids import descendants, end, is_gone

RUN_S = 600.0
SETTINGS = """
[pytest]
filterwarnings = error
# These plugins of our other tools take seconds to load.
addopts = -p no:schemathesis -p no:hypothesispytest
"""
OWN_FIXTURES = """
def test_own_fixtures(cache_node, five_nodes, ships):
    status = cache_node.client.ask("GET", "/kvs/status")
    assert status["data"]["bytes_max"] == 100 * 2**20
    status = five_nodes.nodes[4].client.ask("GET", "/kvs/status")
    assert (status["role"], len(status["alive"])) == ("proxy", 5)
    ships.shop("aurora").client.run(["LPUSH", "log", "calm"])
    ships.heal()
    assert ships.office.client.get("log") == ["calm"]
"""
FAILING = """
import pytest
from twisted_kvs import pytest_plugin as kvs
from twisted_kvs.testing import SingleNode

pair = kvs.cluster_fixture(2, settings={"KVS_ID_KEYS": "ids:*"})
broken = kvs.cluster_fixture(1, settings={"KVS_DRAIN_S": 1})

@pytest.fixture
def own():
    with SingleNode() as node:
        yield node

@pytest.fixture
def application(kvs_node):
    raise RuntimeError("cannot start")

def test_leaves_a_key(kvs_node):
    kvs_node.client.put("a", 1)

def test_finds_no_key(kvs_node):
    assert kvs_node.client.get("a") is None

def test_leaves_faults(pair):
    pair.cut("node0")
    pair.kill("node1")
    assert False

def test_finds_no_fault(pair):
    status = pair.nodes[0].client.ask("GET", "/kvs/status")
    assert len(status["alive"]) == 2
    assert "ids:*" in status["key_patterns"]["id_keys"]

def test_own(own):
    assert False

def test_application(application):
    assert False

def test_block():
    with SingleNode():
        assert False

def test_broken(broken):
    assert False
"""
IMPORTS = """
import sys

def test_without_fixtures():
    ours = {name for name in sys.modules if name.startswith("twisted")}
    assert ours == {"twisted_kvs", "twisted_kvs.pytest_plugin"}

def test_with_fixtures(kvs_node, kvs_shops):
    assert "twisted.internet.reactor" not in sys.modules
"""
WAITING = """
import pathlib, time

def test_waits(kvs_cluster):
    kvs_cluster.cut("node0")
    pathlib.Path("waiting").touch()
    time.sleep(600)
"""


def guide_code() -> str:
    """Return all Python blocks of the guide's page."""
    page = (PROJECT / "docs/guide/testing.md").read_text("utf-8")
    parts = MARK_OR_BLOCK.finditer(page)
    return "\n".join(one["text"] for one in parts if one["kind"] == "python")


class PytestCase(ProcessCase):
    """Runs pytest in a project of its own."""

    def setUp(self) -> None:
        super().setUp()
        self.temporary = self.directory / "temporary"
        self.project = self.directory / "project"
        self.temporary.mkdir()
        self.project.mkdir()
        # Otherwise pytest would take this repository for the project.
        (self.project / "pytest.ini").write_text(SETTINGS)

    def start(
        self, *options: str, python: str = sys.executable
    ) -> subprocess.Popen[str]:
        environ = {k: v for k, v in os.environ.items() if k != "PYTHONPATH"}
        process = subprocess.Popen(
            [python, "-P", "-m", "pytest", *options],
            cwd=self.project,
            env=environ | {"TMPDIR": str(self.temporary)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            process_group=0,
            # A shell's background job would ignore Ctrl-C.
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509 - no other thread runs
        )
        self.addCleanup(process.__exit__, None, None, None)
        self.addCleanup(process.kill)
        return process

    def assert_ends(self, process: subprocess.Popen[str], summary: str) -> str:
        """Check the last line of a run, and that it has left no files of nodes."""
        output, _ = process.communicate(timeout=RUN_S)
        self.assertRegex(output.splitlines()[-1], f"= {summary} in ", output)
        self.assertEqual([*self.temporary.glob("kvs-*")], [])
        return output

    def write(self, source: str) -> None:
        (self.project / "test_it.py").write_text(source, "utf-8")


class GuideTests(PytestCase):
    """``KVS_GUIDE_PYTHON`` names another Python, and ``KVS_GUIDE_RUNS`` repeats."""

    def test_the_tests_pass_as_printed(self) -> None:
        self.write(guide_code())
        python = os.environ.get("KVS_GUIDE_PYTHON", sys.executable)
        for _ in range(int(os.environ.get("KVS_GUIDE_RUNS", "1"))):
            self.assert_ends(self.start("-n", "2", python=python), "4 passed")


class PluginTests(PytestCase):
    """What a project gets from the plugin."""

    def test_the_example_with_shops_passes(self) -> None:
        shutil.copytree(PROJECT / "examples/shops", self.project, dirs_exist_ok=True)
        # The warnings of Django and Celery are not ours.
        self.assert_ends(self.start("-W", "ignore"), "3 passed")

    def test_the_further_fixtures_of_the_guide_work(self) -> None:
        self.write(guide_code() + OWN_FIXTURES)
        self.assert_ends(self.start("-k", "own_fixtures"), "1 passed, 4 deselected")

    def test_a_failure_shows_the_logs_and_spoils_no_other_test(self) -> None:
        self.write(FAILING)
        output = self.assert_ends(self.start(), "3 failed, 3 passed, 2 errors")
        _, *parts = re.split(r"(?m)^_+ .*?(test_\w+) _+$", output)
        reports = dict(zip(parts[::2], parts[1::2], strict=True))
        for name in "test_leaves_faults", "test_own", "test_application", "test_block":
            logs = re.findall(
                r"log of node0, .*\n(?:.*\n)*?.* listens on ", reports[name]
            )
            self.assertEqual(len(logs), 1, reports[name])
        self.assertIn("log of node1", reports["test_leaves_faults"])
        self.assertIn("cannot choose KVS_DRAIN_S", reports["test_broken"])

    def test_a_project_imports_only_what_it_uses(self) -> None:
        """A module of the project does not hide one that the nodes import."""
        self.write(IMPORTS)
        (self.project / "klein.py").write_text("raise SystemExit")
        self.assert_ends(self.start(), "2 passed")

    def check_nothing_stays(self, number: signal.Signals, *options: str) -> None:
        """Send a signal to all processes of the terminal, during a cut."""
        self.write(WAITING)
        process = self.start(*options)
        wait_until("the test waits", (self.project / "waiting").exists, RUN_S)
        started = descendants(process.pid)
        for pid in started:
            self.addCleanup(end, pid)
        self.assertGreaterEqual(len(started), 4)
        os.killpg(process.pid, number)
        wait_until("all have ended", lambda: all(map(is_gone, started)), 60)
        self.assertEqual([*self.temporary.glob("kvs-*")], [])

    def test_ctrl_c_leaves_nothing(self) -> None:
        self.check_nothing_stays(signal.SIGINT, "-n", "2")

    def test_a_killed_pytest_leaves_nothing(self) -> None:
        self.check_nothing_stays(signal.SIGKILL)
