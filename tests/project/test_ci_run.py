"""``.ci/run`` in a repository of its own, where a script stands in for nox."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.sources import PROJECT

NOX = """\
case "$*" in
    *--tags\\ nightly) echo '"name": "first" "name": "second"' ;;
    *--list*) echo '"name": "other"' ;;
    *) echo "$2" >>.nox/ran; [ ! -e ".nox/$2" ] || . ".nox/$2" ;;
esac
"""
"""Notes each part that runs; a file with the part's name says what it does."""


class NightlyTests(SynchronousTestCase):
    """The run has the parts ``first`` and ``second``."""

    def setUp(self) -> None:
        self.root = Path(self.mktemp()).absolute()
        for name, text in {
            ".ci/tools": "",
            ".nox/tools/bin/nox": NOX,
            ".nox/dpkg": "",
            ".ci/debian.txt": "",
            "tests/apps/debian.txt": "",
        }.items():
            path = self.root / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"#!/bin/bash\n{text}")
            path.chmod(0o755)
        shutil.copy(PROJECT / ".ci/run", self.root / ".ci")
        (self.root / ".gitignore").write_text(".nox\n_trial_temp*\n")
        for words in "init -q", "add .", "commit -qm first":
            self.git(words)

    def git(self, words: str) -> None:
        author = "-c", "user.name=a", "-c", "user.email=a@example.org"
        subprocess.run(["git", *author, *words.split()], cwd=self.root, check=True)

    def run_nightly(self, *more: str, first: str = "") -> tuple[int, list[str]]:
        """Return the exit status and the parts that ran; ``first`` is a script."""
        own = self.root / ".nox"
        (own / "first").write_text(first)
        (own / "ran").write_text("")
        done = subprocess.run(
            [self.root / ".ci/run", "nightly", *more],
            env=os.environ | {"PATH": f"{own}:{os.environ['PATH']}"},
            capture_output=True,
            check=False,
        )
        return done.returncode, (own / "ran").read_text().split()

    def test_only_what_has_not_passed_on_the_commit_runs_again(self) -> None:
        self.assertEqual(self.run_nightly(first="exit 1"), (1, ["first", "second"]))
        self.assertEqual(self.run_nightly(), (0, ["first"]))
        self.assertEqual(self.run_nightly(), (0, []))
        self.git("commit -qm second --allow-empty")
        self.assertEqual(self.run_nightly(), (0, ["first", "second"]))

    def test_the_logs_of_a_failure_outlast_a_later_success(self) -> None:
        place = "_trial_temp_first"
        self.run_nightly(first=f"mkdir {place}; echo why >{place}/node.log; exit 1")
        self.run_nightly()
        [log] = self.root.glob(".nox/results/*/first-failed-*/tests/node.log")
        self.assertEqual(log.read_text(), "why\n")

    def test_a_pass_does_not_count_if_the_tree_has_changed_meanwhile(self) -> None:
        self.assertEqual(self.run_nightly(first="touch edited")[0], 1)
        (self.root / "edited").unlink()
        self.assertEqual(self.run_nightly(), (0, ["first", "second"]))

    def test_a_second_run_is_refused_and_not_dropped(self) -> None:
        self.assertEqual(self.run_nightly("timed"), (2, []))
