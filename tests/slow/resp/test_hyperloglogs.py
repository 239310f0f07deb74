"""HyperLogLogs in a cluster; ``test_crdts`` has the table of their conflicts."""

from __future__ import annotations

import json

from tests.support.web.backup_case import JSON, PROXY, REPLICA, BackupCase


class HyperLogLogTests(BackupCase):
    """Two sides of a partition have added elements to the key ``k``."""

    def setUp(self) -> None:
        self.begin()
        self.add_apart(range(3000), range(2900, 3100))

    def add_apart(self, *parts: range) -> None:
        """Add elements to ``k`` in a partition, and to ``all`` before it."""
        for part in parts:
            self.connect().ask("PFADD", "all", *part)
        self.count = self.connect().ask("PFCOUNT", "all")
        self.simulation.injector.partition(0b0001)
        self.cluster.advance(4)
        for at, part in enumerate(parts):
            self.assertEqual(self.connect(at).ask("PFADD", "k", *part), 1)
        self.simulation.injector.heal()
        self.cluster.advance(10)

    def test_union(self) -> None:
        """The estimate is as if there had been no partition, also after a second."""
        self.add_apart(range(3100, 3500), range(3500, 4000))
        self.assertIn(self.count, range(3920, 4080))
        self.assertEqual(self.connect(PROXY).ask("PFCOUNT", "k"), self.count)

    def test_backup(self) -> None:
        """A backup has the union, which merges again after an import."""
        backup = self.export(REPLICA)
        self.begin()
        self.load(PROXY, backup)
        self.assertEqual(self.connect().ask("PFCOUNT", "k"), self.count)
        self.add_apart(range(3100, 3500), range(3500, 4000))
        self.assertEqual(self.connect().ask("PFCOUNT", "k"), self.count)

    def test_http(self) -> None:
        """HTTP clients see bytes with a media type, and count them with a command."""
        shown = self.http(PROXY, "GET", "/v1/keys?key=k").body
        self.assertIn(b'"application/x-hyperloglog"', shown)
        body = json.dumps({"commands": [["PFCOUNT", "k"]]}).encode()
        answer = self.http(PROXY, "POST", "/v1/commands", body, content_type=JSON)
        self.assertEqual(answer.json["results"], [self.count])

    def test_other_strings(self) -> None:
        """A string that is no intact HyperLogLog is refused, and stays as it is."""
        ask, sparse = self.connect().ask, b"HYLL\1" + bytes(11)
        for content, error in (
            (b"text", "WRONGTYPE"),
            (b"HYLL" + bytes(100), "WRONGTYPE"),
            (sparse + b"\x7f", "INVALIDOBJ"),
            (sparse + b"\x7f\xff" * 2, "INVALIDOBJ"),
        ):
            ask("SET", "k", content)
            self.assert_refused(ask("PFADD", "k", "a"), error)
            self.assertEqual(ask("GET", "k"), content)
