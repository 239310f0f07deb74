"""SLOWLOG, MONITOR, CLIENT KILL and RANDOMKEY: an operator looks at a node."""

from __future__ import annotations

from functools import partial
from typing import Any

from tests.support.resp.redis_case import OneNodeCase
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import decode_header, encode_token
from twisted_kvs.resp.tracing import MONITORS_MAX
from twisted_kvs.simulation.world.redis_client import encode_command

SECRET = b"s" * 32


class SlowlogTests(OneNodeCase):
    """With this threshold, each command that waits for the disk is slow."""

    def setUp(self) -> None:
        super().setUp()
        self.ask("GET", "k")
        self.assert_replies(("CONFIG SET slowlog-log-slower-than 1", "OK"))

    def entries(self) -> Any:
        return self.ask("SLOWLOG", "GET", -1)

    def test_several_settings(self) -> None:
        """CONFIG SET takes several settings, all of them or none."""
        ask, slow = self.connect().ask, b"slowlog-log-slower-than"
        self.assertEqual(ask("CONFIG", "SET", "slowlog-max-len", 5, slow, 7), "OK")
        self.assert_refused(
            ask("CONFIG", "SET", slow, 8, "slowlog-max-len", -1), "0 to"
        )
        self.assertEqual(ask("CONFIG", "GET", slow), [slow, b"7"])

    def test_entries(self) -> None:
        """Only slow commands are logged, shortened, the newest first."""
        self.ask("CLIENT", "SETNAME", "shop")
        self.ask("SET", "k", "v" * 5000)
        self.ask("GET", "k")
        self.ask("SADD", "s", *range(40))
        new, old = self.entries()
        self.assertEqual(old[3], [b"SET", b"k", b"v" * 128 + b"... (4872 more bytes)"])
        self.assertEqual(new[3][30:], [b"28", b"... (11 more arguments)"])
        self.assertEqual((new[0] - old[0], new[5]), (1, b"shop"))
        self.assertGreater(new[2], 0)

    def test_commands_that_run_together(self) -> None:
        """A pipeline or transaction has one entry, which names its first key."""
        self.line.write(encode_command("SET", "k", 1) * 3)
        self.cluster.advance(0.1)
        self.line.received()
        for command in "MULTI", "INCR a", "INCR b", "EXEC":
            self.ask(*command.split())
        self.assertEqual(
            [b" ".join(entry[3]) for entry in self.entries()],
            [b"EXEC INCR a ... (1 more commands)", b"SET k 1 ... (2 more commands)"],
        )

    def test_settings(self) -> None:
        """The log can be shortened, cleared and turned off."""
        self.assert_replies(
            ("CONFIG SET slowlog-max-len 1", "OK"),
            ("CONFIG GET slowlog-max*", [b"slowlog-max-len", b"1"]),
            *[("SET k 1", "OK"), ("SLOWLOG LEN", 1)] * 2,
            ("SLOWLOG RESET", "OK"),
            ("CONFIG SET slowlog-log-slower-than -1", "OK"),
            ("SET k 1", "OK"),
            ("SLOWLOG GET", []),
        )
        self.assert_refused(self.ask("CONFIG", "SET", "slowlog-max-len", -1), "0 to")
        self.assert_refused(self.ask("SLOWLOG", "GET", -2), "greater than or equal")


class MonitorTests(OneNodeCase):
    """One client watches the others."""

    def test_each_command_once(self) -> None:
        """Commands of all paths are shown in their order, until RESET."""
        other = self.connect()
        self.assertEqual(self.ask("MONITOR"), "OK")
        commands = [("INCR", "n"), ("SET", "k", "v"), ("GET", "k"), ("PING",)]
        for command in commands:
            other.ask(*command)
        other.ask("ECHO", b'"\r\n\xff')
        other.ask("AUTH", "secret")
        other.write(b"".join([encode_command(*command) for command in commands]))
        self.cluster.advance(0.1)
        lines = list(map(str, self.line.received()))
        self.assertRegex(lines[0], r"^\d+\.\d{6} \[0 \S+:\d+\] ")
        shown = ['"INCR" "n"', '"SET" "k" "v"', '"GET" "k"', '"PING"']
        self.assertEqual(
            [line.partition("] ")[2] for line in lines],
            [*shown, r'"ECHO" "\"\r\n\xff"', '"AUTH" "(redacted)"', *shown],
        )
        self.ask("RESET")
        other.send("PING")
        self.assertEqual(self.ask("ECHO", "next"), b"next")

    def test_limit(self) -> None:
        """A monitor that leaves makes room for another one."""
        lines = [self.connect() for _ in range(MONITORS_MAX)]
        for line in lines:
            line.ask("MONITOR")
        self.assert_refused(self.ask("MONITOR"), "16 monitors")
        lines[0].hang_up()
        self.cluster.advance(0.1)
        self.assertEqual(self.ask("MONITOR"), "OK")


class KillTests(OneNodeCase):
    """CLIENT KILL."""

    def test_filters(self) -> None:
        """Only matching connections are closed, the own one after its reply."""
        lines = [self.connect(), self.connect(), self.line]
        lines[1].ask("SUBSCRIBE", "news")
        number = lines[0].ask("CLIENT", "ID")
        self.assert_replies((f"CLIENT KILL ID {number} TYPE pubsub", 0))
        for at, chosen in enumerate([f"ID {number}", "USER default", "SKIPME no"]):
            self.assert_replies((f"CLIENT KILL {chosen}", 1))
            self.cluster.advance(0.1)
            self.assertEqual([one.closed for one in lines], [n <= at for n in range(3)])

    def test_blocked_client(self) -> None:
        """A killed worker takes no job, and its wait is not in the slow log."""
        worker = self.connect()
        worker.send("BLPOP", "jobs", 0)
        self.cluster.advance(0.5)
        self.assert_replies(("CLIENT KILL TYPE normal", 1))
        self.cluster.advance(0.1)
        self.assertEqual((worker.closed, worker.received()), (True, []))
        self.assert_replies(
            ("SLOWLOG LEN", 0), ("RPUSH jobs a", 1), ("LPOP jobs", b"a")
        )

    def test_mistakes(self) -> None:
        """A wrong filter closes nothing."""
        other = self.connect()
        for words, error in (
            ("nowhere:1", "No such client"),
            ("ID 0", "greater than 0"),
            ("USER ada", "No such user"),
            ("TYPE normal ID", "syntax"),
            ("TYPE normal AGE 1", "syntax"),
            ("SKIPME maybe", "syntax"),
        ):
            self.assert_refused(self.ask("CLIENT", "KILL", *words.split()), error)
        self.assertEqual(other.ask("PING"), "PONG")


class RightsTests(OneNodeCase):
    """Commands of other clients show their keys and values."""

    options = {"decode": partial(decode_header, secrets=[SECRET])}

    def log_in(self, rights: str, prefix: str = "") -> None:
        token = AccessToken("ada", frozenset(rights.split()), prefix, 2.0**40)
        self.assertEqual(self.ask("AUTH", encode_token(token, SECRET)), "OK")

    def test_rights(self) -> None:
        """Only an admin who may read all keys sees the commands of other clients."""
        self.log_in("admin read")
        self.ask("CONFIG", "SET", "slowlog-log-slower-than", 0)
        self.assertEqual(self.ask("SLOWLOG", "LEN"), 1)
        for rights, prefix in ("admin", ""), ("admin read", "a/"), ("read write", ""):
            self.log_in(rights, prefix)
            self.assertEqual(self.ask("SLOWLOG", "GET"), [])
            for command in "MONITOR", "CONFIG SET slowlog-max-len 0":
                self.assert_refused(self.ask(*command.split()), "NOPERM")
        self.assert_refused(self.ask("CLIENT", "KILL", "TYPE", "normal"), "NOPERM")

    def test_monitor_loses_its_rights(self) -> None:
        """The monitor is disconnected, and sees no further command."""
        self.log_in("admin read")
        self.ask("MONITOR")
        self.log_in("read")
        self.connect().ask("RESET")
        self.cluster.advance(0.1)
        self.assertEqual((self.line.received(), self.line.closed), ([], True))


class RandomKeyTests(OneNodeCase):
    """RANDOMKEY."""

    def test_behind_deleted_keys(self) -> None:
        """Any key can be drawn, also the only one behind thousands of deleted ones."""
        self.start(1, k=1, compact_interval_s=3600)
        ask, keys = self.connect().ask, range(1000, 3500)
        for at in range(0, len(keys), 500):
            ask("MSET", *[word for key in keys[at : at + 500] for word in (key, 1)])
        self.assertEqual(len({str(ask("RANDOMKEY"))[:4] for _ in range(25)}), 25)
        ask("DEL", *keys[:-1], limit_s=10)
        self.assertEqual([ask("RANDOMKEY"), ask("RANDOMKEY")], [b"3499"] * 2)
