"""Backups and token rotation, with the commands of docs/operations/kubernetes.md."""

from __future__ import annotations

import os
import re
from pathlib import Path

from twisted.trial.unittest import FailTest

from tests.support.pages import paste, read_commands
from tests.support.sources import PROJECT

from .case import CHART, KubernetesCase

[RELEASED] = map(str, PROJECT.glob("tests/releases/*/*.tgz"))
KEYS = [f"key{number}" for number in range(8)]
"""Each of two groups has some."""
ADMITTED = "export KVS_TOKEN=$(kvs token --name=test --rights=read,write)"


class OperatingTests(KubernetesCase):
    """An operator pastes the page, on a cluster with tokens and TLS."""

    def test_backup_and_restore(self) -> None:
        """With groups, and any user id, the CronJob's backup brings back all keys."""
        self.install("--set=groups=2,userId=1000650000,backup.keep=2")
        self.in_pod("; ".join([ADMITTED, *(f"kvs put {key} {key}" for key in KEYS)]))
        self.paste("job first-backup")
        [first] = self.backups("first-backup")

        self.in_pod(f"{ADMITTED}; kvs put late late")
        self.upgrade("backup.schedule=* * * * *")
        self.wait_until("the oldest backup is deleted", lambda: self.has_dropped(first))
        self.upgrade("backup.schedule=0 0 29 2 *")

        self.paste("--replicas=0")
        listing = f"{ADMITTED}; kvs ls"
        self.wait_until("the cluster is empty", lambda: not self.in_pod(listing))
        self.paste("RESTORE=latest")
        self.assertEqual(sorted(self.in_pod(listing).split()), [*KEYS, "late"])
        values = self.in_pod("; ".join([ADMITTED, *(f"kvs get {k}" for k in KEYS)]))
        self.assertEqual(values.split(), KEYS)

        self.command("helm", "uninstall", "kvs")
        self.kubectl("get", "persistentvolumeclaim/kvs-backup")
        refused = self.assertRaises(FailTest, self.install, "--set=secret.name=ksv")
        self.assertIn("such as data-kvs-0", str(refused))

    def test_from_the_released_chart(self) -> None:
        """Then growing restarts no pod, mistakes are refused, and tokens rotate."""
        self.install(chart=RELEASED)
        self.upgrade("nodes=3")  # The pods restart, to get more time for their stop.
        pods = self.pods()
        self.upgrade("nodes=4")
        self.assertLessEqual(pods.items(), self.pods().items())
        for mistake, reason in (
            ("secret.name=ksv", "The pods use the secret kvs:"),
            ("tls.secretName=ksv", "The pods use the secret kvs-tls:"),
            ("nodes=3,replicas=1", "nodes: got 3, expected at least 4"),
        ):
            refused = self.assertRaises(FailTest, self.upgrade, mistake)
            self.assertIn(reason, str(refused))
        self.assertRaises(FailTest, self.kubectl, "get", "secret/ksv")
        self.upgrade("nodes=3")

        old = self.in_pod("kvs token --name=app --rights=read")
        operator = self.in_pod("kvs token --line=2 --name=me --rights=read")
        new = (self.paste("--line 3", more="> rotated") / "token").read_text("utf-8")
        self.wait_until("the old token is revoked", lambda: self.is_refused(old))
        self.assertEqual([*map(self.is_refused, (operator, new.strip()))], [False] * 2)

        self.paste("job first-backup")
        self.assertEqual(len(self.backups("first-backup")), 1)

    def paste(
        self, text: str, changes: dict[str, str] | None = None, *, more: str = ""
    ) -> Path:
        """Run the page's block with this text, then that with ``more``; say where."""
        page = read_commands(PROJECT / "docs/operations/kubernetes.md")
        parts = filter(None, (text, more))
        blocks = [block for part in parts for block in page if part in block.text]
        self.assertTrue(blocks, text)
        here = {
            r"\b(kubectl|helm) ": rf"\1 --namespace {self.namespace} ",
            "deploy/chart": CHART,
            **(changes or {}),
        }
        directory = Path(self.mktemp()).absolute()
        try:
            paste(blocks, here, directory=directory, environ=os.environ)
        except AssertionError:
            self.show_state()
            raise
        return directory

    def backups(self, job: str) -> list[str]:
        """Return the files that a job has listed, if only their owner can read them."""
        log = self.kubectl("logs", f"job/{job}")
        return re.findall(r"^-rw------- .* (\S+\.backup)$", log, re.MULTILINE)

    def has_dropped(self, name: str) -> bool:
        """Whether the last job has left two backups, without this one."""
        order = "--sort-by=.metadata.creationTimestamp"
        *_, job = self.kubectl("get", "jobs", order, "-o=name").split()
        kept = self.backups(job.partition("/")[2])
        return len(kept) == 2 and name not in kept

    def is_refused(self, token: str) -> bool:
        try:
            self.in_pod(f"KVS_TOKEN={token} kvs ls")
        except FailTest as error:
            self.assertIn("token", str(error).rpartition("kvs ls")[2])
            return True
        return False
