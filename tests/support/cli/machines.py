"""Runs ``kvs`` against machines with groups in memory."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, cast

from click.testing import CliRunner, Result

from tests.support.client.memory import MemoryClient, World
from tests.support.groups.machines import ListeningNetwork, Machine, MachinesCase
from twisted_kvs.cli.main import main
from twisted_kvs.client import Client
from twisted_kvs.replication.catch_up.delta_receiver import DeltaReceiver
from twisted_kvs.replication.pushes.sender import Pushes
from twisted_kvs.runtime import clock


class _WaitingNetwork(ListeningNetwork):
    """Has what a ``MemoryClient`` needs of its world."""

    def wait(self, until: Callable[[], object], seconds: float) -> bool:
        end = self.seconds() + seconds
        self.flush()
        while not until() and self.seconds() < end:
            self.advance(0.05)
        return bool(until())


class CommandsCase(MachinesCase):
    """Time passes only while a command waits."""

    def setUp(self) -> None:
        super().setUp()
        self.network = _WaitingNetwork()
        self.patch(clock, "seconds", self.network.seconds)
        self.patch(time, "sleep", self.network.advance)
        self.client_type: type[MemoryClient] = MemoryClient

    def kvs(
        self, at: Machine | str, *arguments: str, status: int = 0, text: str = ""
    ) -> Result:
        """Run a command with one machine; check its exit status."""

        def connect(nodes: str, **options: Any) -> Client:
            return self.client_type(cast(World, self.network), nodes, **options)

        given = [*arguments, "--node", at if isinstance(at, str) else at.name]
        result = CliRunner().invoke(
            main, given, obj=connect, input=text, catch_exceptions=False
        )
        self.assertEqual(result.exit_code, status, result.output)
        return result


def stop_deltas(case: MachinesCase) -> Callable[[], None]:
    """Let all nodes drop the deltas that they get; return what ends that."""

    async def drop(*_: object, **__: object) -> None:
        return None

    restore: Callable[[], None] = case.patch(DeltaReceiver, "take", drop).restore
    return restore


def die_with_a_write(case: MachinesCase, replica: Machine) -> None:
    """End a replica whose last write the other nodes have heard of, but lack."""
    stop_deltas(case)
    case.patch(Pushes, "push", lambda *_, **__: None)
    case.patch(Pushes, "speculate", lambda *_, **__: None)
    replica.put("own")
    case.network.advance(3)
    replica.stop()
    case.network.advance(4)
