"""Backups of nodes that are older than the client."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.client import backup
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.web import client_api
from twisted_kvs.web.listings import parse_watch_options

from .memory import MemoryClient, World


def parse_without_all(query: bytes) -> object:
    """Parse the query of a watch as release 0.2.0 does."""
    if b"all=" in query:
        raise BadRequest("unknown parameter all")
    return parse_watch_options(query)


class OlderNodeTests(SynchronousTestCase):
    """A node that cannot list concurrent versions."""

    def test_export(self) -> None:
        """The backup has what reads show, and the client warns of the rest."""
        self.patch(client_api, "parse_watch_options", parse_without_all)
        world, said = World(), list[str]()
        world.start(1)
        with MemoryClient(world, world.names) as kvs:
            kvs.put("k", "kept")
            self.assertIn(b'"kept"', b"".join(backup.export(kvs, warn=said.append)))
        [warning] = said
        self.assertIn("lacks concurrent versions", warning)
