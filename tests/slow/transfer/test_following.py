"""A copy that follows its source; two databases of a node stand for the two stores."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.memory import MemoryClient, World
from twisted_kvs.cli.progress import Progress
from twisted_kvs.client import Client
from twisted_kvs.core.errors import BadRequest, KVSError, Unanswered
from twisted_kvs.transfer.live import audit, following
from twisted_kvs.transfer.live.cluster_store import ClusterStore
from twisted_kvs.transfer.live.comparison import Comparison
from twisted_kvs.transfer.live.following import Follower
from twisted_kvs.transfer.live.verification import Verification
from twisted_kvs.transfer.loads.migration import Migration
from twisted_kvs.transfer.redis_connection import Words
from twisted_kvs.transfer.stores import RecentChanges


class Side(ClusterStore):
    """Shows one database as database 0, and lets a test act after each request."""

    def __init__(self, client: Client, db: int) -> None:
        super().__init__(client)
        self._db = db
        self.after: Callable[[Sequence[Words]], object] = len
        self.written: list[Words] = []

    def ask(self, db: int, commands: Sequence[Words], *, writes: bool) -> list[Any]:
        replies = super().ask(self._db, commands, writes=writes)
        self.written += commands if writes else []
        self.after(commands)
        return replies

    def scan(self, db: int, cursor: str) -> tuple[list[bytes], str]:
        return super().scan(self._db, cursor)

    def poll(self) -> RecentChanges:
        news = super().poll()
        return news._replace(keys=[(0, x) for db, x in news.keys if db == self._db])

    def run(self, *commands: str) -> list[Any]:
        """Run commands as a client of this store does."""
        words = [command.encode().split() for command in commands]
        return super().ask(self._db, words, writes=True)


class Said(Progress):
    """Keeps the messages."""

    text = ""

    def warn(self, message: str) -> None:
        self.text += f"{message}\n"


def numbers(count: int) -> str:
    """Return so many different words."""
    return " ".join(map(str, range(count)))


class FollowTests(SynchronousTestCase):
    """The source changes at the worst moments."""

    def setUp(self) -> None:
        self.world = World()
        self.world.start(1)
        client = MemoryClient(self.world, self.world.names)
        self.addCleanup(client.close)
        self.source, self.target = Side(client, 0), Side(client, 1)
        self.comparison = Comparison(self.source, self.target)
        self.said = Said("", is_shown=False, now=self.world.seconds)
        self.time: dict[str, Any] = {"now": self.world.seconds, "sleep": self.sleep}
        move = Migration(self.said.warn)
        self.follower = Follower(
            self.comparison, 0, self.said, migration=move, **self.time
        )

    def sleep(self, seconds: float) -> None:
        """Let simulated time pass."""
        self.world.wait(lambda: False, seconds)

    def follow(self, *, may_replace: bool = False) -> None:
        """Follow until one can switch."""
        self.follower.begin(may_replace=may_replace)
        while "all keys are copied" not in self.said.text:
            self.follower.advance()
            self.sleep(0.01)

    def finish(self, *reads: str) -> None:
        """End the copy, and check that some reads are answered alike."""
        self.follower.end()
        self.assertEqual(self.follower.run(), [])
        self.assertEqual(self.target.run(*reads), self.source.run(*reads))

    def change_later(self, requests: int, command: str) -> None:
        """Run a command at the source after so many requests of the follower."""
        script = iter([list[str]()] * requests + [[command]])
        self.source.after = lambda _: self.source.run(*next(script, []))

    def test_list_shifts_between_pages(self) -> None:
        """A busy queue is written once, and then only at its ends."""
        self.source.run(f"RPUSH q {numbers(2500)}")
        jobs = iter(range(10**6))
        self.source.after = lambda _: self.source.run(
            f"LPUSH q a{next(jobs)} b{next(jobs)}", "RPOP q"
        )
        self.follow()
        self.source.after = len
        self.finish("LRANGE q 0 -1")
        pushed = [
            x for one in self.target.written if b"PUSH" in one[0] for x in one[2:]
        ]
        self.assertEqual(len(pushed), len(set(pushed)))

    def test_ttls_of_fields(self) -> None:
        """The TTLs of fields are copied, and so is a change of nothing but a TTL."""
        for key, count in ("small", 6), ("large", 600):
            self.source.run(f"HSET {key} {numbers(count)}")
            self.source.run(f"HEXPIRE {key} 900 FIELDS 2 0 2")
        self.follow()
        for key in "small", "large":
            self.source.run(
                f"HPERSIST {key} FIELDS 1 0", f"HEXPIRE {key} 50 FIELDS 1 4"
            )
        self.finish(*[f"HPEXPIRETIME {x} FIELDS 3 0 2 4" for x in ("small", "large")])

    def test_target_without_ttls_of_fields(self) -> None:
        """A hash is left out, and counted, if its fields would live for ever."""
        self.patch(self.target, "has_field_ttls", lambda: False)
        for key, count in ("small", 6), ("large", 600):
            self.source.run(f"HSET {key} {numbers(count)}")
            self.source.run(f"HEXPIRE {key} 900 FIELDS 1 0")
        self.follow()
        self.follower.end()
        self.assertEqual(self.follower.run(), ["keys left out: 2"])
        self.assertIn("its fields have TTLs, which need Redis 7.4", self.said.text)

    def test_edits_inside_a_list(self) -> None:
        """Elements that are set, inserted and removed arrive without the others."""
        self.source.run(f"RPUSH q {numbers(300)}")
        self.follow()
        self.source.run("LSET q 20 a", "LREM q 1 99", "LINSERT q AFTER 200 b", "LPOP q")
        self.target.written.clear()
        self.finish("LRANGE q 0 -1")
        self.assertLess(sum(map(len, self.target.written)), 40)

    def test_type_changes_while_read(self) -> None:
        """The copy gets the last value, whichever read the change follows."""
        for turn in range(1, 7):
            self.setUp()
            self.source.run(f"SADD k {numbers(300)}")
            self.change_later(turn, "SET k new EX 100")
            self.follow()
            self.finish("GET k", "PEXPIRETIME k")

    def test_lost_answer(self) -> None:
        """A push whose answer is lost is not made twice."""
        self.source.run(f"RPUSH q {numbers(300)}")
        self.follow()

        def fail(commands: Sequence[Words]) -> None:
            if commands and commands[0][0] == b"RPUSH":
                self.target.after = len
                self.follower.end()
                raise Unanswered("lost")

        self.target.after = fail
        self.source.run("RPUSH q last")
        self.assertEqual(self.follower.run(), [])
        self.assertIn("lost; do not switch now", self.said.text)
        self.assertEqual(self.target.run("LLEN q"), [301])

    def test_stream_begins_anew(self) -> None:
        """A stream with other entries under the same ids is written anew."""
        self.source.run("XADD s 1-1 a 1", "XADD s 2-1 a 2", "XGROUP CREATE s g 0")
        self.follow()
        self.source.run("DEL s", "XADD s 1-1 b 1", "XADD s 2-1 a 2", "XSETID s 9-9")
        self.finish("XRANGE s - +", "XINFO GROUPS s", "XADD s 9-* c 3")

    def test_too_many_changes(self) -> None:
        """Beyond the memory for changed keys, all keys are compared again."""
        self.follow()
        self.patch(following, "QUEUE_BYTES_MAX", 1000)
        self.source.run(*[f"SET k{n} {n}" for n in range(9)])
        self.finish(*[f"GET k{n}" for n in range(9)])
        self.assertIn("changes faster than it is copied", self.said.text)

    def test_clients_go_on(self) -> None:
        """The copy of a source that still changes is not called exact."""
        self.patch(following, "FINISH_S", 0.5)
        self.source.run("INCR n")
        self.follow()
        self.source.after = lambda _: self.source.run("INCR n")
        self.source.run("INCR n")
        self.follower.end()
        self.assertIn("still changes", "".join(self.follower.run()))

    def flaws(self) -> str:
        """End the copy, and return why it is not exact."""
        self.follower.end()
        return "".join(self.follower.run())

    def test_target_is_flushed(self) -> None:
        """The copy is not called exact, although it has got one key again."""
        self.source.run("MSET a 1 b 2", f"RPUSH q {numbers(300)}")
        self.follow()
        self.target.run("DEL a b q")
        self.source.run("INCR a")
        self.assertIn("2 keys differ", self.flaws())

    def test_client_switches_early(self) -> None:
        """A key that a client writes in the target is reported, and keeps its value."""
        self.follow()
        self.target.run("SET order 1")
        self.assertIn("1 keys differ", self.flaws())
        self.assertIn("'order' in database 0: only the copy has it", self.said.text)
        self.assertEqual(self.target.run("GET order"), [b"1"])

    def follow_jobs(self) -> None:
        """Copy a stream with a pending entry and a new one."""
        self.source.run("XADD s 1-1 a 1", "XADD s 2-1 a 2", "XGROUP CREATE s g 0")
        self.source.run("XREADGROUP GROUP g ann COUNT 1 STREAMS s >")
        self.follow()
        self.target.written.clear()

    def test_worker_switches_early(self) -> None:
        """
        A stream that a worker changes in the target is reported and left alone, even if
        the target does not announce the change.
        """
        read = "XREADGROUP GROUP g ann STREAMS s >"
        for command in "XADD s 3-1 a 3", "XACK s g 1-1", read, "DEL s":
            self.setUp()
            self.patch(self.target, "poll", RecentChanges)
            self.follow_jobs()
            self.target.run(command)
            self.assertIn("1 keys differ", self.flaws())
            self.assertEqual(self.target.written, [])

    def test_both_change_groups(self) -> None:
        """The source wins, even if it does not name the stream."""
        self.follow_jobs()
        self.patch(self.source, "poll", RecentChanges)
        self.source.run("XREADGROUP GROUP g bob STREAMS s >")
        self.target.run("XACK s g 1-1")
        self.finish("XPENDING s g")

    def test_new_orphan(self) -> None:
        """A pending entry that has come and gone is copied without the older ones."""
        self.follow_jobs()
        self.source.run("XADD s 3-1 a 3", "XADD s 4-1 a 4")
        self.source.run("XREADGROUP GROUP g ann STREAMS s >", "XDEL s 3-1")
        self.finish("XPENDING s g", "XRANGE s - +")
        added = [one[2] for one in self.target.written if one[0] == b"XADD"]
        self.assertEqual(added, [b"3-1", b"4-1"])

    def test_very_many_keys_differ(self) -> None:
        """Beyond the memory for them, the copy ends at once."""
        self.patch(audit, "KEYS_MAX", 1)
        self.follow()
        self.target.run("MSET a 1 b 2")
        self.assertIn(
            "--replace", str(self.assertRaises(KVSError, self.follower.advance))
        )

    def test_edit_goes_wrong(self) -> None:
        """A list is read back, also from a target that names no changes."""

        def refuse(**_: object) -> None:
            raise BadRequest("no tracking")

        self.patch(self.target, "watch", refuse)
        self.source.run(f"RPUSH q {numbers(300)}")
        self.follow()
        self.assertIn("may go unnoticed: no tracking", self.said.text)
        self.source.run("LINSERT q BEFORE 100 new")
        self.target.after = lambda commands: self.target.run(
            *["LSET q 7 wrong" for one in commands if one[0] == b"LINSERT"]
        )
        self.assertIn("1 keys differ", self.flaws())

    def test_idle_time(self) -> None:
        """A claim that changes only the idle time of an entry is copied."""
        self.source.run("XADD s 1-1 a 1", "XGROUP CREATE s g 0")
        self.source.run("XCLAIM s g ann 0 1-1 FORCE IDLE 7200000")
        self.follow()
        self.source.run("XCLAIM s g ann 0 1-1 JUSTID")
        self.finish("XPENDING s g IDLE 3600000 - + 9")

    def test_pending_without_entry(self) -> None:
        """
        A pending id is copied although its stream entry was deleted, before the first
        copy or after it.
        """
        read = "XREADGROUP GROUP g ann STREAMS s >"
        self.source.run("XADD s 1-1 a 1", "XADD s 2-1 a 2", "XGROUP CREATE s g 0")
        self.source.run(read, "XTRIM s MAXLEN 1")
        self.follow()
        self.source.run("XADD s 3-1 a 3", read, "XDEL s 3-1")
        self.finish("XPENDING s g", "XRANGE s - +")

    def test_verify_beside_other_keys(self) -> None:
        """Hints as vague as those of Redis excuse only the values that change."""
        for name in "busy", "wrong":
            self.source.run(f"RPUSH {name} {numbers(300)}")
            self.source.run(f"XGROUP CREATE {name}-log g 0 MKSTREAM")
        hints = RecentChanges([(0, b"busy"), (0, b"wrong")], groups=True)
        count = iter(range(10**6))

        def poll() -> RecentChanges:
            consumer = f"XGROUP CREATECONSUMER busy-log g {next(count)}"
            self.source.run("RPOPLPUSH busy busy", consumer)
            return hints

        self.patch(self.source, "poll", poll)
        result = Verification(self.comparison, self.said, **self.time).run(0)
        self.assertEqual(sorted(result.different), [(0, b"wrong"), (0, b"wrong-log")])
        self.assertEqual(result.changing, [(0, b"busy"), (0, b"busy-log")])

    def test_idle_consumer(self) -> None:
        """A consumer is copied even if the read that created it returned no entries."""
        self.source.run("XGROUP CREATE log g $ MKSTREAM")
        self.follow()
        self.source.run("XREADGROUP GROUP g idle STREAMS log >")
        self.finish("XLEN log")
        self.assertIn(b"idle", self.target.run("XINFO CONSUMERS log g")[0][0])

    def test_interrupted_early(self) -> None:
        """Before all keys are copied, an interruption is an error."""
        self.follower.begin(may_replace=False)
        self.follower.end()
        self.assertIn("before all", str(self.assertRaises(KVSError, self.follower.run)))

    def test_target_has_keys(self) -> None:
        """The keys that the target already has are deleted only on request."""
        self.target.run("SET old 1")
        self.assertRaises(BadRequest, self.follow)
        self.follow(may_replace=True)
        self.assertEqual(self.target.run("EXISTS old"), [0])

    def test_verify_beside_clients(self) -> None:
        """A changing key is not called different, but one that is only named is."""
        self.source.run("SET busy 1", "SET wrong 1", "SET right 1")
        self.target.run("SET wrong 2", "SET right 1")
        self.source.after = lambda _: self.source.run("INCR busy", "SET wrong 1")
        result = Verification(self.comparison, self.said, **self.time).run(0)
        self.assertEqual(list(result.different), [(0, b"wrong")])
        self.assertEqual(result.changing, [(0, b"busy")])
