"""The job of the Helm chart removes stopped pods, but none with the last copy."""

from __future__ import annotations

import io
import json
import runpy
from contextlib import redirect_stdout
from typing import Any, cast

from tests.support.cli.machines import CommandsCase, die_with_a_write
from tests.support.client.memory import MemoryClient, World
from tests.support.groups.machines import PORT, Machine
from tests.support.sources import PROJECT

JOB = PROJECT / "deploy/chart/files/members.py"
NET = "10.0.0.1"
VIEW = ",".join(f"{NET}{number}:{PORT}" for number in (2, 1, 0))


class _PodNames(MemoryClient):
    """Shows the address 10.0.0.1N as the pod kvs-N."""

    def ask(self, method: str, path: str, fields: Any = None) -> Any:
        sent = json.loads(json.dumps(fields).replace("kvs-", NET))
        return json.loads(
            json.dumps(super().ask(method, path, sent)).replace(NET, "kvs-")
        )


class ScaleDownTests(CommandsCase):
    """The last of three pods is a replica, and is scaled away."""

    def start(self, k: int) -> list[Machine]:
        pods = [self.machine(1, f"{NET}{n}", K=str(k), VIEW=VIEW) for n in range(3)]
        self.network.advance(2)
        pods[2].put("k")
        self.network.advance(2)
        return pods

    def run_job(self, at: Machine) -> str:
        """Run one round of the job for two pods; return what it waits for."""
        follow = runpy.run_path(str(JOB))["follow"]
        client = _PodNames(cast(World, self.network), at.name)
        with client, redirect_stdout(io.StringIO()):
            return "; ".join(follow(client, "kvs", 2, "", f":{PORT}"))

    def members(self, at: Machine) -> int:
        return len(at.ask("GET", "/kvs/status").fields["view"])

    def test_another_replica_has_the_data(self) -> None:
        first, _, last = self.start(k=2)
        last.stop()
        self.network.advance(5)
        self.run_job(first)
        self.assertEqual(self.members(first), 2)

    def test_the_only_replica_stays_a_member(self) -> None:
        """That holds also for a node that has restarted, and never heard the pod."""
        first, _, last = self.start(k=1)
        last.stop()
        first.stop()
        first = self.machine(1, first.host, K="1", VIEW=VIEW)
        self.network.advance(8)
        self.assertIn("may have the last copy", self.run_job(first))
        self.assertEqual(self.members(first), 3)

    def test_a_pod_that_ends_before_its_writes_are_copied_stays_a_member(self) -> None:
        first, _, last = self.start(k=2)
        die_with_a_write(self, last)
        self.assertIn("may have the last copy", self.run_job(first))
        self.assertEqual(self.members(first), 3)
