"""The common tests of all clients, with nodes in memory."""

from __future__ import annotations

import asyncio
from inspect import signature

from twisted.trial.unittest import SynchronousTestCase

from tests.support.client import promises
from tests.support.client.memory import (
    AgentInMemory,
    AsyncInMemory,
    InMemory,
    MemoryLoop,
    TwistedInMemory,
    World,
)
from twisted_kvs.client import (
    AsyncClient,
    Client,
    NoReplicaReached,
    TwistedClient,
    Unanswered,
)


class _InMemory(promises.Promises):
    kinds = InMemory

    def setUp(self) -> None:
        self.world = World()
        self.world.start()
        self.names = self.world.names
        self.kind = self.kinds(self.world)

    def kill(self, name: str) -> None:
        self.world.kill(name)

    def hang(self, name: str) -> None:
        self.world.hang(name)

    def test_answers_are_lost(self) -> None:
        """A write whose answer is lost is made once, and its result is the first."""
        first, second, *_ = self.names
        kvs = self.connect()
        self.wait(kvs.put("old", 1))
        self.world.lose_answers(first)
        written = self.wait(kvs.put("new", 1, if_new=True))
        self.assertTrue(written.dot.startswith(first))
        # The second node has repeated the answer, so later calls begin with it.
        self.world.lose_answers(second)
        self.assertTrue(self.wait(kvs.delete("old")))

    def test_increments_are_sent_once(self) -> None:
        """Another node gets one only if the first cannot have it; reads go on."""
        first, second, third, _ = self.names
        kvs, reader = self.connect(first, second), self.connect(first, second)
        for client in (kvs, reader):
            self.wait(client.get("opens a connection"))
        self.world.lose_answers(first)
        with self.assertRaises(Unanswered):
            self.wait(kvs.incr_field("k", "n"))
        self.assertEqual(self.wait(reader.get_field("k", "n")), "1")
        self.kill(third)
        self.assertEqual(self.wait(self.connect(third, second).incr("other")), 1)

    def test_connections_that_nodes_have_closed(self) -> None:
        """A connection that was closed while idle does not delay the next call."""
        kvs = self.connect(self.names[0])
        self.wait(kvs.put("k", 1))
        self.world.cut(self.names[0])
        self.world.wait(lambda: False, 1.0)
        began = self.world.seconds()
        self.wait(kvs.put("k", 2))
        self.assertLess(self.world.seconds() - began, 0.5)

    def test_a_connection_is_not_accepted(self) -> None:
        """The next node gets the call, also one that is sent only once."""
        self.hang(self.names[2])
        self.assertEqual(self.wait(self.connect(*self.names[2::-2]).incr("n")), 1)

    def test_host_names(self) -> None:
        """Each address of a host name counts as a node."""
        self.world.hosts["kvs"] = [name.partition(":")[0] for name in self.names[:3]]
        kvs = self.connect("kvs:8080")
        for name in self.names[:3]:
            self.wait(kvs.put("k", name))
            self.assertEqual(self.wait(kvs.get("k")), name)
            self.kill(name)
        # No node is left, so names are looked up again.
        self.world.hosts["kvs"] = [self.names[3].partition(":")[0]]
        self.wait(kvs.put("k", "proxy"))

    def test_stale_answers(self) -> None:
        """If the only node left lacks a write of the session, the client says so."""
        kvs = self.connect(self.names[0], self.names[3], raise_unknown=False)
        self.wait(kvs.put("mine/1", 1))
        self.assertEqual(promises.listed(self.kind, kvs, "mine/"), ["mine/1"])
        self.assertFalse(kvs.stale)
        for name in self.names[:3]:
            self.kill(name)
        for ask in (
            lambda session: self.wait(session.read("mine/1")),
            lambda session: promises.listed(self.kind, session, "mine/"),
            lambda session: self.wait(session.versions("mine/1")).versions,
        ):
            session = kvs.session(kvs.payload)
            self.assertFalse(ask(session))
            self.assertTrue(session.stale)
        self.assertFalse(kvs.stale)

    def test_unknown(self) -> None:
        """A client raises an error where the only node left lacks the data."""
        kvs = self.connect(self.names[0], self.names[3])
        self.wait(kvs.put("k", 1))
        self.assertEqual(self.wait(kvs.get("nothing", "default")), "default")
        for name in self.names[:3]:
            self.kill(name)
        for ask in (
            lambda: kvs.get("k", "default"),
            lambda: kvs.get_many(["k"]),
            lambda: promises.listed(self.kind, kvs, method="items"),
            lambda: kvs.run(["LRANGE", "k", 0, -1]),
        ):
            with self.assertRaises(NoReplicaReached):
                self.wait(ask())
        self.wait(kvs.put("k", 2))
        self.assertEqual(self.wait(kvs.get("k", "default")), 2)


class SignatureTests(SynchronousTestCase):
    """The interfaces of the clients."""

    def test_methods(self) -> None:
        """All clients have the same methods, with the same parameters."""
        for other in (AsyncClient, TwistedClient):
            names = {name for name in dir(Client) if not name.startswith("_")}
            self.assertEqual(names, {n for n in dir(other) if not n.startswith("_")})
            for name in names - {"db", "node", "payload", "stale"}:
                mine, theirs = getattr(Client, name), getattr(other, name)
                self.assertEqual(
                    signature(mine).parameters, signature(theirs).parameters, name
                )


class ClientTests(_InMemory):
    """``Client``."""


class AsyncClientTests(_InMemory):
    """``AsyncClient``."""

    kinds = AsyncInMemory

    def test_another_event_loop(self) -> None:
        """A client can be used in a second event loop, also with many calls at once."""
        kvs = self.connect()

        async def write_many() -> int:
            return len(await asyncio.gather(*(kvs.put("k", n) for n in range(20))))

        for _ in range(2):
            loop = MemoryLoop(self.world)
            self.assertEqual(loop.run_until_complete(write_many()), 20)
            loop.close()


class TwistedClientTests(_InMemory):
    """``TwistedClient``."""

    kinds = TwistedInMemory


class AgentTests(_InMemory):
    """``TwistedClient`` with a program's own agent."""

    kinds = AgentInMemory


del _InMemory
