"""A change of functions in one group reaches all groups (R61)."""

from __future__ import annotations

from tests.support.groups.machines import key_in, silence
from tests.support.groups.redis_clients import GroupClient, GroupClientsCase
from tests.support.groups.requests import load
from tests.support.resp.libraries import library
from tests.support.web.bulk.bulk_case import line_of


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
        """A client that sends the same change to every shard gets no error for that."""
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

    def test_import(self) -> None:
        """A line of a bulk load reaches all groups, too."""
        self.assertEqual(load(self.one, [line_of("f")]).fields["written"], 1)
        self.assertEqual(self.ask_all("FCALL", "f", "0"), [1, 1])


class CapTests(GroupClientsCase):
    """Each group has its own share of the cap."""

    def test_full_group(self) -> None:
        """
        A full group still takes a library that another group has accepted, since the
        two would differ otherwise.
        """
        machine = self.alone(2, KVS_DATA_BYTES_MAX="2mb", KVS_VALUE_BYTES_MAX="1mb")
        full, tag = GroupClient(machine, 1).ask, key_in(1, 2)
        replies = [full("SET", f"{{{tag}}}{n}", "x" * 300_000) for n in range(6)]
        self.assertIn("OOM", replies[-1])
        self.assertEqual(
            GroupClient(machine).ask("FUNCTION", "LOAD", library("f")), b"f"
        )
        self.assertEqual(full("FCALL", "f", 0), 1)
