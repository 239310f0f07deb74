"""A trim spares what a merge has put into the part of a list that was read (R49)."""

from typing import Any, cast

from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.resp.long_steps import outcome, send_together
from tests.support.resp.sites_case import SitesCase
from twisted_kvs.commands.node_state.list_reads import (
    ListReads,
    RequestReads,
    late_ranges,
    with_late,
)
from twisted_kvs.commands.sequences import sequence
from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.requests import ListRead
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient


class LateCase(SitesCase):
    """The first node is cut off from two others, and both sides push."""

    size = 1
    """Of each element; long ones are stored in rows."""
    push = "RPUSH"

    def setUp(self) -> None:
        self.spread("abb", 0, named=False)
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.cluster.advance(5)
        for pair in "aA", "bB", "cC":
            for line, name in zip(self.lines, pair, strict=False):
                line.ask(self.push, "jobs", name * self.size)
                self.cluster.advance(0.01)

    def heal(self) -> None:
        self.cluster.network.heal()
        self.cluster.advance(5)

    def read(self, line: SimulatedRedisClient, first: int = 0, last: int = -1) -> str:
        elements = cast(
            "list[bytes]", line.ask("LRANGE", "jobs", first, last, limit_s=9)
        )
        return "".join([one[:1].decode() for one in elements])

    def trim(self, line: SimulatedRedisClient, first: int, last: int = -1) -> None:
        self.assertEqual(line.ask("LTRIM", "jobs", first, last, limit_s=9), "OK")


class TrimTests(LateCase):
    """The consumer sees each element at least once."""

    def test_on_either_side(self) -> None:
        """One of the two primaries steps down at the heal."""
        for at, read, left in (
            (0, "abc", "ABcC"),
            (1, "ABC", "abBcC"),
            (2, "ABC", "abBcC"),
        ):
            self.setUp()
            self.assertEqual(self.read(self.lines[at]), read)
            self.heal()
            self.trim(self.lines[at], 3)
            self.assertEqual(self.read(self.lines[at]), left)
            self.trim(self.lines[at], len(left))
            self.assertEqual(self.read(self.lines[at]), "")

    def test_sort(self) -> None:
        """SORT counts as a read."""
        self.lines[1].ask("SORT", "jobs", "BY", "nosort")
        self.heal()
        self.trim(self.lines[1], 3)
        self.assertEqual(self.read(self.lines[1]), "abBcC")

    def test_several_trims(self) -> None:
        """Each trim spares the late elements, until as many were trimmed as read."""
        self.read(self.lines[1])
        self.heal()
        for length in 6, 6, 6, 5:
            self.trim(self.lines[1], 1)
            self.assertEqual(self.lines[1].ask("LLEN", "jobs"), length)

    def test_another_reader(self) -> None:
        """Another client's read after the merge does not count for the consumer."""
        self.read(self.lines[1])
        self.heal()
        for at in 0, 1, 2:
            self.assertEqual(self.read(self.connect(at)), "aAbBcC")
        self.trim(self.lines[1], 3)
        self.assertEqual(self.read(self.lines[1]), "abBcC")

    def test_a_failover(self) -> None:
        """The client's node knows of the read."""
        self.read(self.lines[2])
        self.heal()
        for at in 0, 1:
            self.cluster.kill(self.names[at])
        self.cluster.advance(5)
        self.trim(self.lines[2], 3)
        self.assertEqual(self.read(self.lines[2]), "abBcC")

    def test_another_node(self) -> None:
        """The primary knows of the read."""
        self.read(self.lines[0])
        self.heal()
        self.assertTrue(self.node(0).primary_order.is_primary)
        self.trim(self.lines[2], 3)
        self.assertEqual(self.read(self.lines[2]), "ABcC")

    def trim_in_pipeline(self, line: SimulatedRedisClient) -> None:
        push = b"RPUSH log x\r\n"
        line.write(2 * push + b"LTRIM jobs 3 -1\r\n" + push)
        self.cluster.advance(3)
        self.assertEqual(line.received(), [1, 2, "OK", 3])

    def test_a_pipeline_at_another_node(self) -> None:
        """A trim among other writes uses the primary's record, and ends it."""
        self.read(self.lines[0])
        self.heal()
        self.trim_in_pipeline(self.lines[2])
        self.trim(self.lines[2], 1)
        self.assertEqual(self.read(self.lines[2]), "BcC")

    def test_a_pipeline_at_a_new_primary(self) -> None:
        """A trim among other writes uses the record of the client's node."""
        self.read(self.lines[2])
        self.heal()
        self.trim_in_pipeline(self.lines[2])
        self.assertEqual(self.read(self.lines[2]), "abBcC")

    def test_readonly_and_scripts(self) -> None:
        """The read may run at a replica, and the trim in a script that peeks first."""
        line = self.lines[2]
        line.ask("READONLY")
        self.read(line)
        self.heal()
        script = "redis.call('LINDEX', KEYS[1], 0); redis.call('LTRIM', KEYS[1], 3, -1)"
        line.ask("EVAL", script, 1, "jobs")
        self.assertEqual(self.read(line), "abBcC")

    def test_a_transaction_that_reads(self) -> None:
        """A transaction has seen all that it trims, so nothing is handed out twice."""
        line = self.lines[1]
        self.read(line)
        self.heal()
        for command in "MULTI", "LRANGE jobs 0 2", "LTRIM jobs 3 -1", "EXEC":
            line.ask(*command.split())
        self.assertEqual(self.read(line), "BcC")

    def test_without_a_merge(self) -> None:
        """Elements that come in order are trimmed as in Redis, read or not."""
        self.heal()
        line = self.lines[2]
        self.read(line, 0, 1)
        line.ask("LINSERT", "jobs", "BEFORE", "A" * self.size, "x")
        line.ask("RPUSH", "jobs", "y" * self.size, "z")
        self.trim(line, 8)
        self.assertEqual(self.read(line), "z")

    def test_insertions(self) -> None:
        """An insertion of the other side is late, but one after the merge is not."""
        self.read(line := self.lines[1])
        self.lines[0].ask("LINSERT", "jobs", "AFTER", "a" * self.size, "x")
        self.heal()
        line.ask("LINSERT", "jobs", "BEFORE", "A" * self.size, "y")
        self.trim(line, 4)
        self.assertEqual(self.read(line), "axbBcC")

    def test_a_cap(self) -> None:
        """A log that is read and capped is back at its length with the second trim."""
        self.read(self.lines[1])
        self.heal()
        for _ in range(2):
            self.trim(self.lines[1], -2)
        self.assertEqual(self.read(self.lines[1]), "cC")

    def test_lset(self) -> None:
        """The index of LSET means the element that the last read has shown there."""
        line = self.lines[1]
        self.assertEqual(line.ask("LPOS", "jobs", "B" * self.size), 1)
        self.heal()
        line.ask("LSET", "jobs", 1, "x")
        self.assertEqual(self.read(line), "aAbxcC")
        line.ask("LSET", "jobs", 0, "y")
        self.assertEqual(self.read(line), "yAbxcC")


Sent = tuple[SimulatedRedisClient, *tuple[str | int, ...]]


class FailedTrimTests(LateCase):
    """A trim that has written nothing does not use up the record of its read."""

    def setUp(self) -> None:
        super().setUp()
        self.assertEqual(self.read(self.lines[0]), "abc")
        self.heal()

    def test_full_disks(self) -> None:
        """The client repeats the trim when there is room again."""
        self.fail_and_repeat("PING")

    def test_read_meanwhile(self) -> None:
        """Another client reads while the trim waits for its commit."""
        self.fail_and_repeat("LINDEX", "jobs", 0)

    def test_script_meanwhile(self) -> None:
        """A script reads and trims, and fails along with the trim."""
        script = "redis.call('lindex', KEYS[1], 0) redis.call('ltrim', KEYS[1], 1, -1)"
        self.fail_and_repeat("EVAL", script, 1, "jobs")

    def test_between_pages(self) -> None:
        """The elements that were read before and during the trim add up."""
        LateCase.setUp(self)
        other = self.connect(0)
        self.read(other, 0, 1)
        self.fail_trim((other, "LINDEX", "jobs", 2))
        self.assertEqual(other.answer(), b"c")
        self.heal()
        for _ in range(3):
            self.trim(other, 1)
        self.assertEqual(self.read(other), "AbBcC")

    def test_later_read_stays(self) -> None:
        """The failure does not discard the record of a read that has seen more."""
        self.read_among([], [])

    def test_read_among_scripts(self) -> None:
        """
        The record of a read stays if scripts that use the list fail before and after
        that read.
        """
        read = "redis.call('lindex', KEYS[1], 0)"
        trim = "redis.call('ltrim', KEYS[1], 1, -1)"
        scripts = [read + "redis.call('incr', 'n')", read + trim, trim + read]
        for script in scripts:
            for before, after in (0, 1), (0, 2), (1, 0), (1, 1):
                self.read_among([script] * before, [script] * after)

    def read_among(self, before: list[str], after: list[str]) -> None:
        def calls(scripts: list[str]) -> list[Sent]:
            return [(self.connect(0), "EVAL", one, 1, "jobs") for one in scripts]

        LateCase.setUp(self)
        self.read(self.lines[0])
        self.lines[0].ask("RPUSH", "jobs", *"def")
        other = self.connect(0)
        self.fail_trim(*calls(before), (other, "LRANGE", "jobs", 0, -1), *calls(after))
        self.assertEqual(other.answer(), b"a b c d e f".split())
        self.heal()
        self.trim(other, 6)
        self.assertEqual(self.read(other), "ABCdef", (before, after))

    def fail_and_repeat(self, *meanwhile: str | int) -> None:
        self.fail_trim((self.lines[1], *meanwhile))
        self.trim(self.lines[0], 3)
        self.assertEqual(self.read(self.lines[0]), "ABcC")

    def fail_trim(self, *meanwhile: Sent) -> None:
        disks = self.cluster.disks.values()
        delays = [self.patch(disk, "delay_s", (0.2, 0.2)) for disk in disks]
        for disk in disks:
            disk.full = True
        self.lines[0].send("LTRIM", "jobs", 3, -1)
        for line, *command in meanwhile:
            self.cluster.advance(0.03)
            line.send(*command)
        self.cluster.advance(9)
        self.assertIn("MISCONF", str(self.lines[0].answer()))
        for disk, delay in zip(disks, delays, strict=True):
            disk.full = False
            delay.restore()
        self.cluster.advance(8)

    def test_slow_disk(self) -> None:
        """The node repeats the trim when fewer writes wait."""
        committer = self.node(0).committer
        committer.waiting_bytes = committer.settings.commit_bytes_max
        self.lines[0].send("LTRIM", "jobs", 3, -1)
        self.cluster.advance(0.05)
        committer.waiting_bytes = 0
        self.assertEqual(self.lines[0].answer(), "OK")
        self.assertEqual(self.read(self.lines[0]), "ABcC")


class RowTests(TrimTests):
    """The same for elements in rows."""

    size = 3000


class LeftTests(LateCase):
    """Producers push to the left, and the consumer takes from the right."""

    size, push = 3000, "LPUSH"

    def test_trim(self) -> None:
        """Only what the consumer has read is gone."""
        self.assertEqual(self.read(self.lines[1], -3), "CBA")
        self.heal()
        self.trim(self.lines[1], 0, -4)
        self.assertEqual(self.read(self.lines[1]), "CcBba")


class LaggingTests(SitesCase):
    """The trim runs at a new primary, which lacks elements that were read."""

    def test_nothing_is_trimmed(self) -> None:
        """
        At the new primary, the indexes of the trim name elements that the consumer has
        not read.
        """
        for size in 1, 3000:
            self.spread("abb", 0, k=2, named=False)
            old, _, proxy = self.lines
            self.cluster.network.partition(self.names[:1], self.names[1:2])
            old.ask("RPUSH", "jobs", "a" * size, "b" * size)
            self.assertEqual(proxy.ask("LINDEX", "jobs", 0), b"a" * size)
            self.cluster.kill(self.names[0])
            self.cluster.advance(5)
            proxy.ask("RPUSH", "jobs", "x", "y", limit_s=9)
            self.assertEqual(proxy.ask("LTRIM", "jobs", 1, -1, limit_s=9), "OK")
            self.assertEqual(proxy.ask("LRANGE", "jobs", 0, -1), [b"x", b"y"])
            # The record has ended, so a list that is only capped makes progress.
            proxy.ask("LTRIM", "jobs", 1, -1, limit_s=9)
            self.assertEqual(proxy.ask("LRANGE", "jobs", 0, -1), [b"y"])

    def test_a_lost_disk(self) -> None:
        """
        Nothing is trimmed once the cluster has given up the elements that were read.
        """
        self.spread("abb", 0, k=2, named=False)
        old, _, proxy = self.lines
        self.cluster.network.partition(self.names[:1], self.names[1:2])
        old.ask("RPUSH", "jobs", "a", "b")
        self.assertEqual(proxy.ask("LINDEX", "jobs", 0), b"a")
        self.simulation.step(("replace", 0))
        self.cluster.network.heal()
        self.cluster.advance(5)
        proxy.ask("GET", "other", limit_s=9)
        self.cluster.advance(80)
        self.assertTrue(self.node(1).replica.cuts.known)
        proxy.ask("RPUSH", "jobs", "x", "y", limit_s=9)
        proxy.ask("LTRIM", "jobs", 1, -1, limit_s=9)
        self.assertEqual(proxy.ask("LRANGE", "jobs", 0, -1), [b"x", b"y"])

    def test_a_failover_without_a_lag(self) -> None:
        """A new primary that has all that was read trims as the old one would."""
        for size in 1, 3000:
            self.spread("abb", 0, k=2, named=False)
            proxy = self.lines[2]
            proxy.ask("RPUSH", "jobs", "a" * size, "b" * size, "c")
            proxy.ask("LRANGE", "jobs", 0, 1)
            self.cluster.kill(self.names[0])
            self.cluster.advance(5)
            proxy.ask("LTRIM", "jobs", 2, -1, limit_s=9)
            self.assertEqual(proxy.ask("LRANGE", "jobs", 0, -1), [b"c"])

    def test_a_deleted_list(self) -> None:
        """In a healthy cluster, a read of an earlier list holds up no trim."""
        self.spread("abb", 0, named=False)
        line = self.lines[1]
        for command in "RPUSH jobs a b", "READONLY", "LRANGE jobs 0 1", "DEL jobs":
            line.ask(*command.split())
        self.cluster.advance(30)
        line.ask("RPUSH", "jobs", "x", "y")
        line.ask("LTRIM", "jobs", 1, -1)
        self.assertEqual(line.ask("LRANGE", "jobs", 0, -1), [b"y"])


class RepeatTests(SitesCase):
    """The answer to a transaction that reads and writes is lost with its primary."""

    def test_next_primary_repeats_the_read(self) -> None:
        """The record of the read comes with the next primary's reply."""
        self.spread("aaaa", 0, named=False, k=4)
        consumer, injector = self.lines[2], self.simulation.injector
        consumer.ask("RPUSH", "log", "a")
        self.cluster.advance(1)
        injector.partition(0b1000)
        self.cluster.advance(5)
        self.lines[3].ask("RPUSH", "log", "unread")
        consumer.ask("RPUSH", "log", "b")
        self.patch(
            self.node(0).replication.pushes, "acknowledged", lambda _: Deferred()
        )
        send_together(consumer, "LRANGE log 0 9", "SET flushing 1")
        self.cluster.advance(0.1)
        injector.kill(0)
        self.cluster.advance(5)
        self.assertEqual(outcome(consumer), [[b"a", b"b"], "OK"])
        injector.heal()
        self.cluster.advance(5)
        consumer.ask("LTRIM", "log", 2, -1)
        self.assertEqual(consumer.ask("LRANGE", "log", 0, -1), [b"unread", b"b"])


class OneWriterTests(SitesCase):
    """Without concurrent writes no element is late, wherever the list was read."""

    def setUp(self) -> None:
        self.spread("abb", 0, named=False)
        self.line = self.lines[2]

    def run_each(self, *commands: str) -> None:
        for command in commands:
            self.line.ask(*command.split(), limit_s=9)

    def assert_list(self, key: str, expected: str) -> None:
        found = self.line.ask("LRANGE", key, 0, -1, limit_s=9)
        self.assertEqual(found, expected.encode().split())

    def stop_primary(self) -> None:
        self.stop_soon(0)
        self.cluster.advance(5)

    def read_two(self) -> None:
        self.run_each("RPUSH p a b c", "RPUSH q a b c", "LRANGE p 0 -1", "LRANGE q 0 2")

    def assert_edits(self) -> None:
        self.run_each("LINSERT p BEFORE b x", "LSET p 2 B")
        self.assert_list("p", "a x B c")
        self.run_each("LINSERT q BEFORE b x", "LTRIM q 2 -1")
        self.assert_list("q", "b c")

    def test_a_read_at_a_replica(self) -> None:
        """An element that the primary inserts afterwards counts."""
        self.run_each("READONLY")
        self.read_two()
        self.assert_edits()

    def test_a_new_primary(self) -> None:
        """
        An element that the next primary inserts after the read counts for indexes.
        """
        self.read_two()
        self.stop_primary()
        self.assert_edits()

    def test_a_compacted_list(self) -> None:
        """The read of an earlier list at a stopped primary holds up no trim."""
        self.run_each("RPUSH q a b", "LRANGE q 0 1", "DEL q")
        self.cluster.advance(30)
        self.stop_primary()
        self.run_each("RPUSH q x y", "LTRIM q 1 0")
        self.assert_list("q", "")

    def test_the_last_release(self) -> None:
        """
        Indexes hold although the last release writes insertions without a context, and
        records without the later fields.
        """
        self.patch(sequence, "pack_context", lambda history, writer: b"")
        self.read_two()
        self.run_each("RPUSH r a b", "LRANGE r 0 1", "DEL r")
        reads = self.node(2).site_rules.list_reads
        for key, record in reads.of("pqr").items():
            reads.keep({key: replace(record, late_until=None, dots=None)})
        self.cluster.advance(30)
        self.stop_primary()
        self.assert_edits()
        self.run_each("RPUSH r x y", "LTRIM r 1 0")
        self.assert_list("r", "")

    def test_a_slow_clock(self) -> None:
        """A push may take a place nearer than that of an element that was popped."""
        self.cluster.set_skew(self.names[1], -15_000_000)
        self.run_each("RPUSH q a")
        self.cluster.advance(1)
        self.run_each("RPUSH q b", "LRANGE q 0 -1", "RPOP q")
        self.stop_primary()
        self.run_each("RPUSH q x y", "LTRIM q 2 -1")
        self.assert_list("q", "y")


class StreamTests(SitesCase):
    """Only a merge puts undelivered entries behind a group's last delivered id."""

    def setUp(self) -> None:
        self.spread("ab", k=2)
        self.ask = self.lines[0].ask
        self.ask("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
        self.cluster.advance(1)

    def deliver(self) -> list[bytes]:
        reply: Any = self.ask("XREADGROUP", "GROUP", "g", "me", "STREAMS", "s", ">")
        return [entry_id for _, entries in reply or () for entry_id, _ in entries]

    def overtake(self) -> tuple[Any, Any]:
        """Return the id of a late entry, and the last delivered one."""
        late, last = [one.ask("XADD", "s", "*", "f", "v") for one in self.lines[::-1]]
        self.assertEqual(self.deliver(), [last])
        self.cluster.advance(1)
        return late, last

    def test_a_trim_by_id(self) -> None:
        """
        A trim up to the last delivered id removes only entries that the group has got.
        """
        late, last = self.overtake()
        for name in "az":  # These have passed the late entry.
            self.ask("XGROUP", "CREATE", "s", name, "$")
        self.assertEqual(self.ask("XTRIM", "s", "MINID", last), 0)
        self.assertEqual(self.deliver(), [late])
        self.assertEqual(self.ask("XTRIM", "s", "MINID", last), 1)

    def test_an_abandoned_group(self) -> None:
        """An abandoned group does not hold up a trim beyond its last delivered id."""
        self.overtake()
        self.assertEqual(self.ask("XTRIM", "s", "MINID", 2**60), 2)

    def test_a_lowered_id(self) -> None:
        """After XSETID, a group skips new entries up to its last delivered id."""
        self.ask("XADD", "s", 5, "f", "v")
        self.deliver()
        for command in "XTRIM s MAXLEN 0", "XSETID s 1", "XADD s 3 f v", "XADD s 6 f v":
            self.ask(*command.split())
        self.assertEqual(self.deliver(), [b"6-0"])


class UndoTests(SynchronousTestCase):
    """The records of one replica, without the copies that other nodes have."""

    def test_late_elements_return(self) -> None:
        """A read during a trim that fails gets what that trim has found to be late."""
        kept, lane = ListReads(Name("a:1")), {b"lane": 3}
        read = ListRead(kept.me, lane, lane, 3, 3, late_until={})
        kept.keep({"jobs": read})
        late = {b"other": (0, 2)}
        trim = RequestReads(kept, lambda _: True)
        trim.put("jobs", replace(with_late(read, late), count=0, is_trimmed=True))
        trim.end_step()
        kept.keep({"jobs": replace(read, count=1)})
        trim.undo()
        now = kept.of(["jobs"])["jobs"]
        self.assertEqual((late_ranges(now), now.count), (late, 4))
