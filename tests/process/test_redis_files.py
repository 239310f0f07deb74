"""What ``kvs import`` makes of the files and the statistics of a real Redis."""

from __future__ import annotations

import gzip
import json
import os
import shutil

from .following_case import FollowingCase, url
from .harness import wait_until
from .redis_contents import connect
from .redis_servers import REPLY_S, converse

VALKEY = """#!/bin/bash
if [[ "${{*: -2}}" = "--rdb-version-check relaxed" ]]; then
    {{ printf REDIS0009; tail -c +10 dump.rdb; }} > relaxed.rdb
    set -- "${{@:1:$#-2}}" --dbfilename relaxed.rdb
fi
exec {redis} "$@"
"""
"""Gives Redis 7.0 the option by which Valkey tries to read an unknown format."""


class FileTests(FollowingCase):
    """Snapshots that are only a part of the data, or of a newer format."""

    def test_append_only_files(self) -> None:
        """A snapshot is refused if later writes follow it, or lie beside it."""
        self.begin()
        redis = self.server("--appendonly", "yes", "--rdbcompression", "no")
        folder = self.directory / "appendonlydir"
        base = folder / "appendonly.aof.2.base.rdb"
        with connect(*redis) as theirs:
            theirs.set("balance", 1)
            theirs.bgrewriteaof()
            wait_until(
                "the rewrite has ended",
                lambda: base.exists() and not [*folder.glob("*.1.incr.aof")],
                REPLY_S,
            )
            self.assertNotIn(b"COMMIT_MS", self.kvs("import", "--check", str(base)))
            self.assertEqual(self.said, "")
            theirs.mset({"balance": 2, "odd": b"\xff12345678*2\r\n$6\r\n\xff123456"})
            theirs.save()
        later = (folder / "appendonly.aof.2.incr.aof").read_bytes()
        dump = (self.directory / "dump.rdb").read_bytes()
        for content in (
            base.read_bytes() + later,
            base.read_bytes() + b"#TS:1\r\n" + later[:-3],
            gzip.compress(dump + later),
        ):
            (self.directory / "joined").write_bytes(content)
            self.kvs("import", "joined", status=2)
            self.assertIn("start a Redis with", self.said)
        for path in base, folder / "appendonly.aof.manifest":
            self.kvs("import", str(path), status=2)
            self.assertIn("start a Redis with", self.said)
        with connect(*self.ours) as ours:
            self.assertEqual(ours.dbsize(), 0)
            self.kvs(
                "import", str(shutil.copy(base, self.directory / "alone")), status=5
            )
            self.assertIn("lacks the later writes", self.said)
            self.assertEqual(ours.get("balance"), b"1")
            self.kvs("import", "--overwrite", "dump.rdb")
            self.assertEqual((self.said, ours.get("balance")), ("", b"2"))

    def test_newer_format(self) -> None:
        """A server that can try an unknown format is asked to; damage still counts."""
        self.begin()
        converse(self.server("--rdbchecksum", "no"), [["SET", "a", "b"], ["SAVE"]])
        dump, valkey = self.directory / "dump.rdb", self.directory / "valkey-server"
        newer = b"REDIS0079" + dump.read_bytes()[9:]
        valkey.write_text(VALKEY.format(redis=shutil.which("redis-server")))
        valkey.chmod(0o700)
        self.environ["PATH"] = f"{self.directory}:{os.environ['PATH']}"
        for content, status in (newer[:-11], 2), (newer, 0):
            dump.write_bytes(content)
            self.kvs("import", "dump.rdb", status=status)
        with connect(*self.ours) as ours:
            self.assertEqual(ours.get("a"), b"b")


class StatisticsTests(FollowingCase):
    """``--check``."""

    def test_commands_of_operators(self) -> None:
        """Of the commands for functions, only RESTORE is an obstacle."""
        self.environ, redis = {}, self.server()
        code = "#!lua name=a\nredis.register_function('f', function() return 1 end)"
        looks = [["FUNCTION", one] for one in ("LIST", "STATS", "DUMP", "FLUSH")]
        uses = [
            ["FUNCTION", "LOAD", code],
            ["FCALL", "f", "0"],
            ["FUNCTION", "RESTORE", ""],
        ]
        converse(redis, [*looks, ["CLIENT", "UNPAUSE"], *uses])
        address = url(redis).replace("redis", "valkey")
        found = json.loads(self.kvs("import", "--check", "--json", address, status=5))
        self.assertEqual(found["missing_commands"], {"FUNCTION RESTORE": 1})
        self.assertEqual(found["speed_settings"], ["KVS_REDIS_COMMIT_MS=50"])

    def test_early_answers(self) -> None:
        """They are suggested only if the source tells that it does not always sync."""
        self.environ, redis = (
            {},
            self.server("--appendonly", "yes", "--repl-diskless-sync", "no"),
        )
        with connect(*redis) as theirs:
            for change, rights, is_suggested in (
                ("CONFIG SET appendfsync always", "+config", False),
                ("CONFIG SET appendfsync everysec", "+config", True),
                ("CONFIG SET appendfsync everysec", "-config", False),
                ("CONFIG SET appendfsync always appendonly no", "-config", True),
            ):
                user = "ACL SETUSER default"
                for command in f"{user} +config", change, f"{user} {rights}":
                    theirs.execute_command(*command.split())
                text = self.kvs("import", "--check", url(redis)).decode()
                for part in "KVS_REDIS_COMMIT_MS=50", "syncs":
                    self.assertEqual(part in text, is_suggested, (change, rights))
        replica = self.server("--replicaof", *map(str, redis))
        with connect(*replica) as theirs:
            wait_until(
                "the replica has the data",
                lambda: theirs.info()["master_link_status"] == "up",
                REPLY_S,
            )
        self.assertNotIn(b"COMMIT_MS", self.kvs("import", "--check", url(replica)))
