"""A change of functions in one group reaches all groups (R61)."""

from __future__ import annotations

from tests.resp.test_functions import library

from .redis_clients import GroupClient, GroupClientsCase
from .test_shards import silence


class CatalogTests(GroupClientsCase):
    """One machine with two groups."""

    def setUp(self) -> None:
        super().setUp()
        self.one = self.alone(2)
        self.clients = [GroupClient(self.one, group) for group in (0, 1)]

    def ask_all(self, *words: str) -> list[object]:
        return [client.ask(*words) for client in self.clients]

    def test_one_load(self) -> None:
        """All groups have the library when the client gets its reply."""
        self.clients[1].ask("FUNCTION", "LOAD", library("f"))
        self.assertEqual(self.ask_all("FCALL", "f", "0"), [1, 1])
        self.clients[0].ask("FUNCTION", "FLUSH")
        self.assertEqual(self.ask_all("FUNCTION", "LIST"), [[], []])

    def test_cluster_clients(self) -> None:
        """They send each change to every shard, and get no error for that."""
        self.assertEqual(self.ask_all("FUNCTION", "LOAD", library("f")), [b"f"] * 2)
        other = self.ask_all("FUNCTION", "LOAD", library("f", "return 2"))
        self.assertEqual(other, ["-ERR Library 'f' already exists"] * 2)
        self.assertEqual(self.ask_all("FUNCTION", "DELETE", "f"), ["OK"] * 2)

    def test_simultaneous_loads(self) -> None:
        """All groups choose the same one."""
        for number, client in enumerate(self.clients):
            client.send(
                ["FUNCTION", "LOAD", "REPLACE", library("f", f"return {number}")]
            )
        self.one.network.advance(1)
        self.assertEqual([one.received() for one in self.clients], [[b"f"]] * 2)
        self.assertEqual(self.ask_all("FCALL", "f", "0"), [1, 1])

    def test_silent_group(self) -> None:
        """The client is told, and any later change makes up for it."""
        silence(self.one, 1)
        reply = self.clients[0].ask("FUNCTION", "LOAD", library("f"), limit_s=20)
        self.assertIn("-UNKNOWN some groups may lack", reply)
        silence(self.one, 1, silent=False)
        self.clients[0].ask("FUNCTION", "LOAD", library("g"))
        self.assertEqual(self.ask_all("FCALL", "f", "0"), [1, 1])
