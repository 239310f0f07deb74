"""Moves hashes whose fields have TTLs from a real server, and back."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any

from tests.process.following_case import READY, FollowingCase, url
from tests.process.harness import wait_until
from tests.process.redis_contents import connect
from tests.process.redis_servers import REPLY_S

LATE_MS = 4_000_000_000_001
SIZES = 3, 300, 10_500
"""Small, large for a comparison, and large for an import; each is also a key."""


def fill(store: Any) -> None:
    """Write a hash of each size, in which each third field has a TTL."""
    for size in SIZES:
        store.hset(size, mapping=dict.fromkeys([b"\xff", *range(size)], "x"))
        store.hpexpireat(size, LATE_MS, b"\xff", *range(0, size, 3))


def expiries(store: Any) -> list[list[int]]:
    """Return when the first fields of each hash expire."""
    return [store.hpexpiretime(size, b"\xff", *range(30)) for size in SIZES]


class FieldTests(FollowingCase):
    """One node beside Valkey 9, or Redis 7.4 or later."""

    def setUp(self) -> None:
        super().setUp()
        self.at = self.server()
        self.theirs = connect(*self.at)
        self.addCleanup(self.theirs.close)
        if "hexpire" not in self.theirs.command():
            self.skipTest("needs Valkey 9 or Redis 7.4 as KVS_REDIS_SERVER")
        self.begin()
        self.here = connect(*self.ours)
        self.addCleanup(self.here.close)

    def test_import(self) -> None:
        """An import and a dump file bring the TTLs; ``--verify`` compares them."""
        fill(self.theirs)
        self.theirs.save()
        for source in url(self.at), str(Path(self.directory, "dump.rdb")):
            self.here.flushall()
            self.kvs("import", source)
            self.assertEqual(expiries(self.here), expiries(self.theirs))
        for size in SIZES[:2]:
            self.theirs.hpersist(size, "0")
        said = self.kvs("import", "--verify", url(self.at), status=5)
        self.assertIn(b" 2 differ", said)
        self.kvs("get", "10500")
        self.assertIn("3491 more fields expire", self.said)

    def test_commands(self) -> None:
        """An export as commands sets the TTLs."""
        fill(self.here)
        commands = self.kvs("export", "--format", "resp")
        pipe = "redis-cli", "-u", url(self.at), "--pipe"
        subprocess.run(pipe, input=commands, capture_output=True, check=True)
        self.assertEqual(expiries(self.here), expiries(self.theirs))

    def follow(self, verb: str, source: Any) -> None:
        fill(source)
        self.spawn(verb, "--follow", url(self.at))
        self.wait_for(READY)
        self.assertEqual(expiries(self.here), expiries(self.theirs))
        for size in SIZES[:2]:
            source.hpersist(size, "0")
            source.hpexpireat(size, LATE_MS + 1, "1")
            source.hpexpire(size, 300, "2")
        wait_until("a field expires", lambda: not source.hexists(300, "2"), REPLY_S)
        self.ended(0)
        self.assertEqual(expiries(self.here), expiries(self.theirs))

    def test_follow(self) -> None:
        """Changes of nothing but TTLs follow from the server."""
        self.follow("import", self.theirs)

    def test_follow_back(self) -> None:
        """Changes of nothing but TTLs follow to the server."""
        self.follow("export", self.here)
