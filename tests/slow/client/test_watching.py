"""Watches and mirrors of a prefix, with simulated nodes in memory."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.feed_nodes import BEAT_S, Feeds
from tests.support.client.memory import (
    PORT,
    AgentInMemory,
    AsyncInMemory,
    InMemory,
    TwistedInMemory,
    World,
)
from twisted_kvs.client import NoNodeReached
from twisted_kvs.client.protocol.watching import SILENT_S
from twisted_kvs.client.results import Changes
from twisted_kvs.core.errors import BadCheckpoint, NotServing, Unauthorized

NAMES = [f"10.0.0.{n}:{PORT}" for n in (21, 22)]


class _WatchCase(SynchronousTestCase):
    """A client of two nodes."""

    kinds = InMemory

    def setUp(self) -> None:
        self.world = World()
        self.feeds = Feeds(self.world)
        for name in NAMES:
            self.world.serve(name, self.feeds.match)
        self.kind = self.kinds(self.world)
        self.kvs = self.kind.connect(NAMES)
        self.addCleanup(self.kvs.close)

    def stop(self, name: str) -> None:
        """Stop a node."""
        self.world.stop(name.partition(":")[0], PORT)
        self.world.cut(name)

    def next(self, watching: Any) -> Changes:
        """Return the next changes."""
        if not isinstance(watching, AsyncIterator):
            changes: Changes = next(watching)
            return changes

        async def wait() -> Any:
            return await anext(watching)

        found: Changes = self.kind.wait(wait())
        return found

    def values(self, changes: Changes) -> dict[str, Any]:
        """Return the changed keys and their values; None means deleted."""
        return {key: found and found.value for key, found in changes.keys.items()}

    def until_live(self, watching: Any) -> dict[str, Any]:
        """Return all changes up to the next live checkpoint."""
        changes = self.next(watching)
        found = self.values(changes)
        while not changes.live:
            changes = self.next(watching)
            found |= self.values(changes)
        return found

    def test_content_and_changes(self) -> None:
        """A watch returns the content in parts, then each change."""
        self.feeds.write(*((f"a/{n}", n) for n in range(3)), ("b/1", 1))
        watching = self.kvs.watch("a/")
        first = self.next(watching)
        self.assertEqual((first.reset, first.live), (True, False))
        self.assertEqual(self.values(first), {"a/0": 0, "a/1": 1})
        found = first.keys["a/0"]
        assert found is not None
        self.assertEqual(found.etag, "9c1f")
        self.assertEqual(self.until_live(watching), {"a/2": 2})
        self.assertEqual(self.kvs.payload, "v1.4")
        self.feeds.write(("a/1", None), ("a/3", b"x".hex()), ("b/1", 2))
        changes = self.next(watching)
        self.assertEqual((changes.reset, changes.live), (False, True))
        self.assertEqual(self.values(changes), {"a/1": None, "a/3": "78"})
        self.assertEqual(self.kvs.payload, "v1.7")

    def test_another_node_continues(self) -> None:
        """Changes after the last checkpoint of a broken stream are dropped."""
        self.feeds.write(("a", 1))
        watching = self.kvs.watch()
        self.until_live(watching)
        self.feeds.withheld = True
        self.world.callLater(1, self.feeds.write, ("a", 2), ("b", 2))
        self.world.callLater(2, self.stop, NAMES[0])
        # The other node has never received the last write.
        self.world.callLater(2, self.feeds.changes.pop)
        self.world.callLater(2, setattr, self.feeds, "withheld", False)
        changes = self.next(watching)
        self.assertFalse(changes.reset)
        self.assertEqual(self.values(changes), {"a": 2})
        self.assertEqual(len(self.feeds.asked), 2)

    def test_checkpoints(self) -> None:
        """A watch can begin at the checkpoint of an earlier one, or now."""
        self.feeds.write(("a", 1))
        last = self.next(self.kvs.watch()).checkpoint
        self.feeds.write(("b", 2))
        changes = self.next(self.kvs.watch(since=last, values=False))
        self.assertEqual((changes.reset, self.values(changes)), (False, {"b": None}))
        self.assertIsNotNone(changes.keys["b"])
        self.assertEqual(self.until_live(self.kvs.watch(since="now")), {})
        self.feeds.horizon = 2
        changes = self.next(self.kvs.watch(since=last))
        self.assertEqual((changes.reset, len(changes.keys)), (True, 2))
        with self.assertRaises(BadCheckpoint):
            self.next(self.kvs.watch(since="v1.payload"))

    def test_silence(self) -> None:
        """A watch leaves a node that does not send its checkpoint every 10 s."""
        watching = self.kvs.watch()
        self.next(watching)
        began = self.world.seconds()
        self.next(watching)
        self.assertAlmostEqual(self.world.seconds() - began, BEAT_S)
        self.world.hang(NAMES[0])
        self.next(watching)
        took_s = self.world.seconds() - began - BEAT_S
        # The random pause before the next node may be none.
        self.assertGreater(took_s, SILENT_S - 0.1)
        self.assertLess(took_s, SILENT_S + 5)

    def test_an_outage(self) -> None:
        """A watch survives an outage, but cannot begin during one."""
        watching = self.kvs.watch()
        self.next(watching)
        for name in NAMES:
            self.stop(name)
        with self.assertRaisesRegex(NoNodeReached, "refused"):
            self.next(self.kind.connect(NAMES).watch())
        self.world.callLater(20, self.feeds.write, ("a", 1))
        self.world.callLater(20, self.world.serve, NAMES[1], self.feeds.match)
        self.assertEqual(self.values(self.next(watching)), {"a": 1})

    def test_a_loop_that_ends(self) -> None:
        """After ``break``, a watch has no open connection."""
        watching = self.kvs.watch()
        self.next(watching)
        del watching
        self.idle(1)
        self.assertEqual(self.world.open_connections, 0)

    def play(self, *events: Callable[[], object]) -> None:
        """Let one thing happen every 15 s; the last one closes the mirror."""
        for number, event in enumerate(events, 1):
            self.world.callLater(15 * number, event)
        if self.kinds is InMemory:
            # Run the mirror's thread until the mirror is closed.
            self.kvs.background()
        else:
            self.idle(15 * len(events) + 1)

    def idle(self, seconds: float) -> None:
        """Let time pass."""
        self.world.wait(lambda: False, seconds)

    def test_a_mirror(self) -> None:
        """A mirror has the content at once, and then all changes until it closes."""
        self.feeds.write(*((f"flags/{n}", n) for n in range(5)), ("b", 1))
        flags = self.kind.wait(self.kvs.mirror("flags/"))
        self.assertEqual(flags.copy(), {str(n): n for n in range(5)})
        seen: list[Any] = []

        def look() -> None:
            seen.append((dict(flags), flags.age_s < 11, flags.stale, flags.error))

        self.play(
            partial(self.feeds.write, ("flags/0", None), ("flags/1", "new")),
            look,
            # Deletions are forgotten while the node is away.
            partial(self.stop, NAMES[0]),
            partial(self.feeds.write, ("flags/2", None), ("flags/3", None)),
            look,
            flags.close,
        )
        first = {"1": "new", "2": 2, "3": 3, "4": 4}
        self.assertEqual(seen[0], (first, True, False, None))
        self.assertEqual(seen[1], ({"1": "new", "4": 4}, True, False, None))
        self.idle(20)
        self.assertGreater(flags.age_s, 19)
        self.assertEqual(self.world.open_connections, 0)

    def test_a_mirror_in_an_outage(self) -> None:
        """During an outage, a mirror keeps its content, with its age and the error."""
        self.feeds.write(("a", 1), ("b", 1))
        copy = self.kind.wait(self.kvs.mirror())
        seen: list[Any] = []

        def refuse() -> None:
            self.feeds.refusal = Unauthorized("the token has expired")
            for name in NAMES:
                self.world.cut(name)

        def accept() -> None:
            self.feeds.refusal = None
            self.feeds.write(("b", None))
            self.feeds.horizon = 3

        self.play(
            refuse,
            lambda: seen.append((copy.copy(), copy.age_s > 15, str(copy.error))),
            accept,
            lambda: seen.append((copy.copy(), copy.age_s > 15, str(copy.error))),
            copy.close,
        )
        self.assertEqual(seen[0], ({"a": 1, "b": 1}, True, "the token has expired"))
        self.assertEqual(seen[1], ({"a": 1}, False, "None"))

    def test_no_mirror(self) -> None:
        """Without a node, ``mirror`` raises an error; it returns no empty mirror."""
        self.feeds.refusal = NotServing("no replica is reached")
        with self.assertRaisesRegex(NoNodeReached, "no replica is reached"):
            self.kind.wait(self.kvs.mirror())
        self.feeds.refusal = Unauthorized("no token")
        with self.assertRaises(Unauthorized):
            self.kind.wait(self.kvs.mirror())


class ClientTests(_WatchCase):
    """``Client``."""


class AsyncClientTests(_WatchCase):
    """``AsyncClient``."""

    kinds = AsyncInMemory

    def idle(self, seconds: float) -> None:
        self.kind.wait(asyncio.sleep(seconds))


class TwistedClientTests(_WatchCase):
    """``TwistedClient``."""

    kinds = TwistedInMemory


class AgentTests(_WatchCase):
    """``TwistedClient`` with a program's own agent."""

    kinds = AgentInMemory


del _WatchCase
