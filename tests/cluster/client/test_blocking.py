"""Tests that concern only the blocking client."""

from __future__ import annotations

import select
from threading import Event
from types import SimpleNamespace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.memory import MemoryClient, World
from twisted_kvs.client import Client, NoNodeReached, blocking


class LookUpTests(SynchronousTestCase):
    """Host names."""

    def test_a_name_server_that_hangs(self) -> None:
        """The time limit of a call includes the lookup of a host name."""
        answered, ended = Event(), list[bool]()
        self.addCleanup(answered.set)

        class Hanging(Client):
            @staticmethod
            def _look_up(*_: Any, **__: Any) -> list[Any]:
                ended.append(answered.wait(5))
                return []

        with Hanging("kvs:8080", timeout_s=0.01) as kvs:
            self.assertRaises(NoNodeReached, kvs.get, "k")
        self.assertEqual(ended, [], "the call has waited for the name server")


def select_any_descriptor(
    sockets: list[Any], *_: object
) -> tuple[list[Any], list[Any], list[Any]]:
    """Stand in for the ``select`` of Windows and eventlet, which go beyond 1023."""
    [one], ready = sockets, select.poll()
    ready.register(one, select.POLLIN)
    return [one] * len(ready.poll(0)), [], []


class WithoutPollTests(SynchronousTestCase):
    """Windows and eventlet have no ``select.poll``."""

    def test_connections_are_reused(self) -> None:
        """The client reuses an open connection, and replaces one that was closed."""
        self.patch(blocking, "select", SimpleNamespace(select=select_any_descriptor))
        world = World()
        world.start(1)
        with MemoryClient(world, world.names) as kvs:
            kvs.put("k", 1)
            self.assertEqual(kvs.get("k"), 1)
            [first] = world.connections
            world.cut(world.names[0])
            world.flush()
            self.assertEqual(kvs.get("k"), 1)
            self.assertIsNot(world.connections[-1], first)
