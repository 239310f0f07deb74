"""A continuous copy follows a flush of its source (R65)."""

from __future__ import annotations

import json

from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.memory import MemoryClient, World
from twisted_kvs.client import backup, copied_keys
from twisted_kvs.client.copied_keys import CopiedKeys
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient


class FollowTests(SynchronousTestCase):
    """The lines of ``backup.follow``."""

    def lines_after_flush(self) -> list[dict[str, object]]:
        """Follow some keys, flush all but one, and return the next lines."""
        world = World()
        world.start(1)
        [process] = world.cluster.processes
        ask = SimulatedRedisClient(world.cluster, process.ports.redis).ask
        ask("MSET", "a", 1, "b", 1)
        ask("SELECT", 2)
        ask("SET", b"\xff", 1)
        with MemoryClient(world, world.names) as kvs:
            pieces = backup.follow(kvs)
            self.assertIn(b'"live":true', next(pieces))
            for command in "MULTI", "FLUSHALL", "SELECT 0", "SET b 2", "EXEC":
                ask(*command.split())
            return [*map(json.loads, next(pieces).splitlines())]

    def test_flushed_keys_are_deleted(self) -> None:
        *deletes, kept, end = self.lines_after_flush()
        names = {"key": "a"}, {"db": 2, "key_base64": "/w=="}
        deleted = {"type": "key", "deleted": True}
        self.assertEqual(deletes, [deleted | name for name in names])
        self.assertEqual((kept["key"], kept["value"], end["live"]), ("b", "2", True))

    def test_too_many_keys_get_a_reset(self) -> None:
        self.patch(copied_keys, "NAMES_MAX", 2)
        kinds = [line["type"] for line in self.lines_after_flush()]
        self.assertEqual(kinds, ["reset", "key", "checkpoint"])

    def test_writes_that_were_given_up_stay_in_the_copy(self) -> None:
        """The source loses its disk, and stops waiting for a session's writes (R28)."""
        world = World()
        world.start(1)
        [name] = world.cluster.nodes
        with (
            MemoryClient(world, world.names) as kvs,
            MemoryClient(world, world.names, raise_unknown=False) as application,
        ):
            application.put("a", 1)
            pieces = backup.follow(kvs)
            self.assertIn(b'"live":true', next(pieces))
            world.kill(name)
            del world.cluster.disks[name]
            world.start(1)
            for _ in range(25):
                application.get("a")
                world.wait(lambda: False, 2)
            self.assertTrue(world.cluster.nodes[name].replica.durable.cuts)
            lines = map(json.loads, next(pieces).splitlines())
            self.assertEqual([line["type"] for line in lines], ["reset", "checkpoint"])


class CopiedKeysTests(SynchronousTestCase):
    """What a follower remembers."""

    def setUp(self) -> None:
        self.copied = CopiedKeys()
        self.assertFalse(self.copied.hide_reset(is_stale=False))
        self.copied.note({(0, "a"): True, (0, "b"): True}, is_live=True)

    def test_second_reset_during_the_listing(self) -> None:
        for name in "b", "c":
            self.assertTrue(self.copied.hide_reset(is_stale=False))
            self.assertEqual(self.copied.note({(0, name): True}, is_live=False), [])
        self.assertTrue(self.copied.owes_deletes)
        self.assertEqual(self.copied.note({}, is_live=True), [(0, "a"), (0, "b")])

    def test_source_that_lost_writes_deletes_nothing(self) -> None:
        self.assertFalse(self.copied.hide_reset(is_stale=True))
        self.assertEqual(self.copied.note({}, is_live=True), [])
