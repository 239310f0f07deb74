"""Ids that no two members share, and keys with one order at all sites (R48)."""

from dataclasses import replace
from typing import cast

from twisted.logger import capturedLogs, formatEvent

from tests.resp.sites_case import LOCAL_S, PLAIN, SitesCase
from tests.selection import slow
from twisted_kvs.cli.admin.status_table import status_table
from twisted_kvs.core.causality import Name
from twisted_kvs.core.cluster.view import ID_STEP, View
from twisted_kvs.core.keys.libraries import patterns_for

BULL_ADDS = "EVAL", "return redis.call('INCR', KEYS[1])", 2
BULL_KEYS = "bull:mail:id", "bull:mail:meta-paused"


class IdTests(SitesCase):
    """``KVS_ID_KEYS``."""

    def ids(self, *command: str | int) -> list[int]:
        """Let each client send an increment three times; each takes local time."""
        return [
            cast(int, line.ask(*command, limit_s=LOCAL_S))
            for line in self.lines
            for _ in range(3)
        ]

    def test_connected_cut_and_healed(self) -> None:
        """No number is returned twice, and those of one client grow."""
        self.spread("ab", k=2, id_keys=("*:id",))
        found = self.ids("INCR", "a:id")
        self.cluster.network.partition(self.names[:1], self.names[1:])
        found += self.ids("INCRBY", "a:id", 1500) + self.ids(*BULL_ADDS, "a:id", "b")
        self.cluster.network.heal()
        self.cluster.advance(5)
        after = self.ids("INCR", "a:id")
        self.assertEqual(len({*found, *after}), 24)
        self.assertGreater(min(after), max(found))
        self.assertEqual(found[:3], [found[0] + ID_STEP * n for n in range(3)])
        self.assertEqual(len({*self.ids("HINCRBY", "b:id", "field", 1)}), 6)

    def test_other_changes_count_as_usual(self) -> None:
        """
        Other keys, other databases, decrements and amounts below one count as in Redis.
        """
        self.spread("ab", k=2, id_keys=("1/n",))
        ask = self.lines[0].ask
        self.assertEqual(ask("INCR", "n"), 1)
        ask("SELECT", 1)
        self.assertEqual([ask("INCR", "m"), ask("INCRBY", "n", 0)], [1, 0])
        first = cast(int, ask("INCR", "n"))
        self.assertEqual(
            first % ID_STEP, self.node(0).members.view.id_offset(self.names[0])
        )
        self.assertEqual(ask("DECR", "n"), first - 1)
        ask("SET", "n", 2**63 - 2)
        self.assertIn("overflow", f"{ask('INCR', 'n')} {ask('INCR', 'n')}")

    def test_a_node_without_its_data(self) -> None:
        """A replica that has lost its disk in a partition does not begin again at 1."""
        self.spread("ab", k=2, id_keys=("n",))
        first = cast(int, self.lines[1].ask("INCR", "n"))
        self.cluster.advance(2)
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.cluster.kill(self.names[1], keep_disk=False)
        self.cluster.start(self.names[1:], view=self.names)
        self.cluster.advance(10)
        line = self.connect(1)
        self.assert_refused(line.ask("INCR", "n", limit_s=10), "an id twice")
        self.cluster.network.heal()
        self.cluster.advance(10)
        self.assertEqual(line.ask("INCR", "n"), first + ID_STEP)

    def test_offsets(self) -> None:
        """
        The offsets of members differ, and stay when members come and go, even in a
        partition.
        """
        names = [Name(f"10.0.{n // 250}.{n % 250}:80") for n in range(ID_STEP + 50)]
        view = View.start(names[:3])
        sides = [view.change(name, present=True) for name in names[3:5]]
        merged = sides[0].join(sides[1]).change(names[0], present=False)
        for side in sides:
            for name in side.members:
                self.assertEqual(side.id_offset(name), merged.id_offset(name))
        full = View.start(names[:ID_STEP])
        self.assertEqual(len(set(map(full.id_offset, full.members))), ID_STEP)
        later = full.change(names[0], present=False).change(names[-1], present=True)
        self.assertEqual(len(set(map(later.id_offset, later.members))), ID_STEP)


@slow
class OrderedTests(SitesCase):
    """``KVS_ORDERED_KEYS``."""

    def test_one_order(self) -> None:
        """Locks, counts and reads are those of one Redis; other keys stay local."""
        for named in True, False:
            self.spread(
                "abb" if named else "abc",
                named=named,
                redis_local=not named,
                ordered_keys=("lock", "jobs:*"),
            )
            self.assertEqual(self.holders(), 1)
            _, counts = self.run_all(["INCR jobs:n"], 1)
            self.assertCountEqual(counts, range(1, len(counts) + 1))
            for value in b"1", b"2":
                self.lines[0].ask("SET", "jobs:last", value)
                self.assertEqual(self.lines[1].ask("GET", "jobs:last"), value)
            self.lines[1].ask("SET", "jobs:last", "3")
            self.assertEqual(self.lines[0].ask("GET", "jobs:last"), b"3")
            self.assertLess(self.run_all(PLAIN, 0.5)[0], LOCAL_S)

    def test_a_database(self) -> None:
        """All keys of a named database are ordered, and no others."""
        self.spread("ab", k=2, ordered_keys=("3/*",))
        self.assertEqual(self.holders(), 2)
        for line in self.lines:
            line.ask("SELECT", 3)
        self.assertEqual(self.holders(), 1)

    def test_scripts_and_transactions(self) -> None:
        """A key counts if it is declared, watched, or only used."""
        self.spread("ab", k=2, ordered_keys=("n",))
        scripts = "EVAL return(redis.call('INCR',KEYS[1])) 1 n"
        undeclared = "EVAL return(redis.call('INCR','n')) 0"
        _, counts = self.run_all([scripts, undeclared], 2)
        self.assertCountEqual(counts, range(1, len(counts) + 1))
        near, far = self.lines
        far.ask("WATCH", "n")
        near.ask("INCR", "n")
        far.ask("MULTI")
        far.ask("SET", "other", "v")
        self.assertIsNone(far.ask("EXEC"))

    def test_a_pipeline_is_divided(self) -> None:
        """A lock beside an ordered key is still decided by the primary of its site."""
        self.spread("ab", k=2, ordered_keys=("n",))
        near, far = self.lines
        near.send("SET", "lock", "near", "NX")
        far.write(b"SETNX n 1\r\nSETNX lock far\r\nSET k v\r\nGET n\r\n")
        self.cluster.advance(0.01)
        self.assertEqual(self.connect(1).ask("SETNX", "mine", "v", limit_s=LOCAL_S), 1)
        far.write(b"SETNX n 2\r\nSETNX last far\r\n")
        self.cluster.advance(3)
        self.assertEqual(far.received(), [1, 0, "OK", b"1", 0, 1])
        [version] = self.node(0).replica.antichains.durable("last")
        self.assertEqual(version.origin, self.names[1])

    def test_each_side_goes_on(self) -> None:
        """In a partition an ordered key waits for a failover, as without sites."""
        self.spread("ab", k=2, ordered_keys=("lock",))
        self.cluster.network.partition(self.names[:1], self.names[1:])
        replies = [line.ask("SETNX", "lock", "v", limit_s=8) for line in self.lines]
        self.assertEqual(replies, [1, 1])


class BlockedReadTests(SitesCase):
    """``XREAD BLOCK`` waits in its site."""

    def test_own_entries(self) -> None:
        """Entries of the reader's site arrive at local speed, even just after a cut."""
        self.spread("abb")
        for is_cut in False, True:
            if is_cut:
                self.cluster.network.partition(self.names[:1], self.names[1:])
            self.lines[2].send("XREAD", "BLOCK", 9000, "STREAMS", "log", "$")
            self.cluster.advance(0.1)
            added = self.lines[1].ask("XADD", "log", "*", "a", 1)
            self.cluster.advance(LOCAL_S)
            reply = [[b"log", [[added, [b"a", b"1"]]]]]
            self.assertEqual(self.lines[2].received(), [reply])

    def test_entries_of_another_site(self) -> None:
        """Entries of another site wake the reader when they arrive."""
        self.spread("ab", k=2)
        self.lines[1].send("XREAD", "BLOCK", 9000, "STREAMS", "log", "$")
        self.cluster.advance(0.1)
        added = self.lines[0].ask("XADD", "log", "*", "a", 1)
        self.assertIn(str(added), str(self.lines[1].answer(limit_s=0.3)))

    def test_a_full_disk(self) -> None:
        """A reader gets what is there, and waits for what comes when there is room."""
        self.start(1, k=1)
        reader, writer = self.connect(), self.connect()
        old = writer.ask("XADD", "log", "*", "a", 1)
        disk = self.cluster.processes[0].disk
        disk.full = True
        self.assert_refused(writer.ask("XADD", "log", "*", "a", 2), "MISCONF")
        read = "XREAD", "BLOCK", 9000, "STREAMS", "log"
        self.assertIn(str(old), str(reader.ask(*read, 0)))
        self.assertIsNone(reader.ask("XREAD", "BLOCK", 300, "STREAMS", "log", "$"))
        reader.send(*read, "$")
        self.cluster.advance(2)
        disk.full = False
        self.cluster.advance(1.5)
        added = writer.ask("XADD", "log", "*", "a", 3)
        self.assertIn(str(added), str(reader.answer()))


class AdviceTests(SitesCase):
    """A node warns by itself."""

    def warnings(self, *commands: tuple[str | int, ...]) -> list[str]:
        """Send each command twice to the first node; return what it logs."""
        with capturedLogs() as events:
            for command in commands * 2:
                self.lines[0].ask(*command)
        # Its peers log the same lines.
        lines = dict.fromkeys(map(formatEvent, events))
        return [line for line in lines if "repeat jobs" in line]

    def test_a_library_at_risk(self) -> None:
        """The log says it once, and the status has the lines with the old patterns."""
        self.spread("ab", k=2, ordered_keys=("3/*",))
        bull, sidekiq = self.warnings(
            (*BULL_ADDS, *BULL_KEYS), ("INCR", "stat:processed")
        )
        self.assertIn("KVS_ID_KEYS='bull:*:id' KVS_ORDERED_KEYS='3/*,bull:*'", bull)
        self.assertIn("Sidekiq", sidekiq)
        self.assertIn(
            "JOBS ARE AT RISK (Bull or BullMQ, Sidekiq): set at all "
            "nodes: KVS_ID_KEYS='bull:*:id' "
            "KVS_ORDERED_KEYS='3/*,bull:*,schedule,retry'",
            status_table(self.node(0).reports.status()),
        )

    def test_one_site(self) -> None:
        """
        At one site the node advises id keys and majority keys for each prefix, but no
        ordered keys.
        """
        self.spread("aa", k=2)
        bull, _, prefect = self.warnings(
            (*BULL_ADDS, *BULL_KEYS),
            ("INCR", "stat:processed"),
            ("SADD", "hr:worker-tasks:a", "t"),
            (*BULL_ADDS, "map:7:id", "map:7:marker"),
            ("SADD", "docket:worker-tasks:a", "t"),
            ("SADD", "prefect-server:worker-tasks:a", "t"),
        )
        self.assertRegex(bull, r"after a failover.*: KVS_ID_KEYS='bull:\*:id'$")
        self.assertIn("KVS_MAJORITY_KEYS='docket:*,prefect-server:*'", prefect)
        self.cluster.advance(2)
        status = self.node(1).reports.status()
        table = status_table(status)
        self.assertIn("AT RISK (Bull or BullMQ, Docket or Prefect)", table)
        self.assertIn(f"\nprimary: {status.primary}\n", table)

    def test_own_prefix(self) -> None:
        """A second key of the library tells it from other applications."""
        self.spread("aa", k=2)
        [line] = self.warnings((*BULL_ADDS, "my:mail:wait", "my:mail:marker"))
        self.assertIn("KVS_ID_KEYS='my:*:id'", line)

    def test_no_risk(self) -> None:
        """A node does not warn if it has the settings, or if it is alone."""
        for letters, settings in (
            ("ab", {"id_keys": ("*:id",), "ordered_keys": ("0/*",)}),
            ("ab", patterns_for(["bullmq"])._asdict()),
            ("aa", {"id_keys": ("*:id",)}),
            ("aa", {"majority_keys": ("0/*",)}),
            ("a", {}),
        ):
            self.spread(letters, k=2, **settings)
            self.assertEqual(self.warnings((*BULL_ADDS, *BULL_KEYS)), [])

    def test_patterns_differ(self) -> None:
        """Both nodes name each other."""
        self.spread("ab", k=2, ordered_keys=("a", "b"))
        for patterns, count in (("b", "a"), 0), (("a",), 1):
            self.cluster.settings = replace(
                self.cluster.settings, ordered_keys=patterns
            )
            self.cluster.kill(self.names[1])
            self.cluster.start(self.names[1:], view=self.names)
            self.cluster.advance(3)
            for node in self.nodes():
                table = status_table(node.reports.status())
                self.assertEqual(table.count("HAS OTHER KEY PATTERNS"), count)
                metrics = {one.name: one.value for one in node.metrics()}
                self.assertEqual(metrics["kvs_key_pattern_mismatches"], count)
