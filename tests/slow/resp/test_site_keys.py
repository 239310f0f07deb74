"""Ids that no two members share, and keys with one order at all sites (R48)."""

from dataclasses import replace
from itertools import permutations
from typing import cast

from tests.support.resp.sites_case import LOCAL_S, PLAIN, SitesCase
from twisted_kvs.cli.admin.status_table import status_table
from twisted_kvs.core.causality import Name
from twisted_kvs.core.cluster.view import ID_STEP, View

BULL_ADDS = "EVAL", "return redis.call('INCR', KEYS[1])", 2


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


class DefaultTests(SitesCase):
    """Only the keys of ``KVS_LOCAL_KEYS`` are left to the sites."""

    def test_no_setting(self) -> None:
        """Locks, counts, pops, reads and listings are those of one Redis."""
        self.spread("aabb", 80, k=4, local_keys=())
        self.assertEqual(self.holders(), 1)
        undeclared = "EVAL return(redis.call('INCR','n')) 0"
        _, counts = self.run_all(["INCR n", undeclared], 1)
        self.assertCountEqual(counts, range(1, len(counts) + 1))
        self.lines[0].ask("ZADD", "due", 1, "job")
        self.cluster.advance(1)
        _, popped = self.run_all(["ZPOPMIN due"], 0.01)
        self.assertEqual(list(filter(None, popped)), [[b"job", b"1"]])
        for number, (writer, reader) in enumerate(permutations(self.lines, 2)):
            writer.ask("SET", "last", value := b"v%d" % number)
            self.assertEqual(reader.ask("GET", "last"), value)
            writer.ask("SET", value, "v")
            self.assertEqual(reader.ask("KEYS", value), [value])

    def test_the_site_of_the_primary_waits_for_no_other(self) -> None:
        """Its GETs need no request, as without sites."""
        self.spread("aab", local_keys=())
        commands = "SET k v", "GET k", "INCR n", "SETNX lock a", "SCAN 0", "DBSIZE"
        self.assertLess(self.run_all(commands, 0.5, self.lines[:2])[0], LOCAL_S)
        self.lines[0].send("GET", "k")
        self.assertEqual(len(self.lines[0].received()), 1)

    def test_each_side_goes_on(self) -> None:
        """A site that is cut off keeps what its clients have written."""
        self.spread("ab", k=2, local_keys=())
        self.lines[1].ask("SET", "session", "ada")
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.assertEqual(self.lines[1].ask("GET", "session", limit_s=8), b"ada")
        replies = [line.ask("SETNX", "lock", "v", limit_s=8) for line in self.lines]
        self.assertEqual(replies, [1, 1])

    def test_a_prefix_for_each_site(self) -> None:
        """Listed keys are quick, also in a script that does not declare them."""
        self.spread("abb", local_keys=("a:*", "b:*"))
        own = "SET b:k v", "GET b:k", "EVAL return(redis.call('INCR','b:n')) 0"
        self.assertLess(self.run_all(own, 0.5, self.lines[1:])[0], LOCAL_S)
        self.assertEqual(self.holders(), 1)
        _, counts = self.run_all(["EVAL return(redis.call('INCR','n')) 0"], 1)
        self.assertCountEqual(counts, range(1, len(counts) + 1))

    def test_reads_that_name_no_key(self) -> None:
        """They see the ordered keys of all sites, and the local ones of their own."""
        self.spread("abb", local_keys=("b:*",))
        near, far, other = self.lines
        for number, command in enumerate(
            (
                ("KEYS", "*:{}"),
                ("EVAL", "return redis.call('KEYS', '*:{}')", "0"),
                ("EVAL_RO", "return redis.call('KEYS', '*:{}')", "0"),
            )
        ):
            near.ask("SET", f"a:{number}", "v")
            other.ask("SET", f"b:{number}", "v")
            found = far.ask(*[word.format(number) for word in command])
            self.assertEqual(found, [b"a:%d" % number, b"b:%d" % number], command)

    def test_a_listing_has_the_writes_of_its_site(self) -> None:
        """That holds at a proxy, while the cluster's primary lacks a local write."""
        self.spread("abbb", local_keys=("b:*",))
        writer, reader = self.lines[1], self.lines[3]
        reader.ask("GET", "b:k")
        self.cluster.network.cut(*self.names[:2])
        writer.ask("SET", "b:k", "v")
        self.assertEqual(reader.ask("KEYS", "*", limit_s=5), [b"b:k"])

    def test_the_status_names_what_crosses_the_line(self) -> None:
        self.spread("ab", 20, k=2, local_keys=("near:*",))
        for line in self.lines:
            for number in range(3):
                line.ask("SET", f"page:{number}", "v")
                line.ask("GET", f"page:{number}")
                line.ask("GET", f"near:{number}")
            line.ask("SELECT", 2)
            line.ask("GET", "sid4711")
        near, far = (status_table(node.reports.status()) for node in self.nodes())
        self.assertIn("(see KVS_LOCAL_KEYS): page:* (6), 2/sid* (1)\n", far + "\n")
        self.assertNotIn("another site", near)

    def test_a_rolling_update(self) -> None:
        """Nodes of both releases have the same rules, and say so."""
        self.spread("abb", 80, older=True, local_keys=())
        for index in 2, 0, 1:
            self.simulation.injector.update(index)
            self.cluster.advance(25)
            self.lines = [self.connect(at) for at in range(3)]
            self.lines[0].ask("DEL", "lock")
            self.cluster.advance(1)
            self.assertEqual(self.holders(), 1)
            for node in self.nodes():
                self.assertEqual(node.reports.status().key_patterns.other_patterns, [])


class MismatchTests(SitesCase):
    """A node warns by itself."""

    def test_patterns_differ(self) -> None:
        """Both nodes name each other."""
        self.spread("ab", k=2, ordered_keys=("a", "b"))
        for ordered, local, count in ("ba", "*", 0), ("a", "*", 1), ("ab", "c", 1):
            self.cluster.settings = replace(
                self.cluster.settings, ordered_keys=tuple(ordered), local_keys=(local,)
            )
            self.cluster.kill(self.names[1])
            self.cluster.start(self.names[1:], view=self.names)
            self.cluster.advance(3)
            for node in self.nodes():
                table = status_table(node.reports.status())
                self.assertEqual(table.count("HAS OTHER KEY PATTERNS"), count)
                metrics = {one.name: one.value for one in node.metrics()}
                self.assertEqual(metrics["kvs_key_pattern_mismatches"], count)
