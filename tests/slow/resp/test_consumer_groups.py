"""Consumer groups of streams (R50); ``test_redis_oracle`` compares their replies."""

from typing import Any, cast

from tests.support.resp.queues import ask, note_keys, read
from tests.support.resp.redis_case import OneNodeCase, RedisCase
from tests.support.resp.sites_case import LOCAL_S, SitesCase
from twisted_kvs.commands.sequences import consumer_group
from twisted_kvs.core.keys.rows import ROWS
from twisted_kvs.core.versions import has_any_value
from twisted_kvs.node import Node
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient

CREATE = "XGROUP", "CREATE", "s", "g", 0, "MKSTREAM"


def add(line: SimulatedRedisClient, *values: str) -> list[bytes]:
    """Add an entry for each value; return their ids."""
    return [ask(line, "XADD", "s", "*", "job", value) for value in values]


def pending(line: SimulatedRedisClient, key: str = "s") -> list[bytes]:
    """Return the ids of the pending entries."""
    return [one[0] for one in ask(line, "XPENDING", key, "g", "-", "+", 10_000)]


def info(line: SimulatedRedisClient) -> dict[bytes, Any]:
    """Return what XINFO GROUPS says of the only group."""
    [flat] = ask(line, "XINFO", "GROUPS", "s")
    return dict(zip(flat[::2], flat[1::2], strict=True))


def rows(node: Node) -> int:
    """Count the rows of a node that have a value."""
    listed = node.replica.antichains.lister(values=False)(ROWS)
    return sum(key[0] == ROWS and has_any_value(siblings) for key, siblings in listed)


class OneNodeTests(OneNodeCase):
    """Sizes, times and limits."""

    def test_many_pending_entries(self) -> None:
        """The pending entries in the head and in rows form one list, and all count."""
        self.patch(consumer_group, "COUNTED_MAX", 20)
        self.ask(*CREATE)
        self.line.write(b"XADD s * job a\r\n" * 300)
        self.cluster.advance(3)
        ids = cast("list[bytes]", self.line.received())
        self.assertEqual(
            len(read(self.line, "COUNT", 200) + read(self.line, who="bob")), 300
        )
        self.assertEqual(pending(self.line), ids)
        self.assertEqual(self.ask("XACK", "s", "g", *ids[::2], ids[0]), 150)
        counts = [[b"ada", b"100"], [b"bob", b"50"]]
        self.assertEqual(self.ask("XPENDING", "s", "g"), [150, ids[1], ids[-1], counts])
        self.assertEqual(self.ask("XGROUP", "DELCONSUMER", "s", "g", "ada"), 100)
        self.assertEqual(self.ask("RENAME", "s", "t"), "OK")
        self.assertEqual(pending(self.line, "t"), ids[201::2])

    def test_the_last_pending_entry(self) -> None:
        """XPENDING finds it in the head or in a row, wherever the cursor is."""
        self.patch(consumer_group, "HEAD_ITEMS_MAX", 8)
        self.ask(*CREATE)
        ids = [b"%d-%d" % (ms, n) for ms in (1, 2, 9000, 2**64 - 1) for n in range(6)]
        ids.append(b"%d-%d" % (2**64 - 1, 2**64 - 1))
        for one in ids:
            self.ask("XADD", "s", one, "job", "a")
        read(self.line)
        while ids:
            for cursor in "$", "0", ids[len(ids) // 2]:
                self.ask("XGROUP", "SETID", "s", "g", cursor)
                summary = ask(self.line, "XPENDING", "s", "g")
                self.assertEqual(summary[:3], [len(ids), ids[0], ids[-1]])
            self.ask("XACK", "s", "g", ids.pop())

    def test_a_summary_reads_few_rows(self) -> None:
        """The work of XPENDING does not grow with the pending entries."""
        self.patch(consumer_group, "COUNTED_MAX", 20)
        self.ask(*CREATE)
        for number in range(1, 301):
            self.line.write(b"XADD s %d-0 job a\r\n" % number)
        self.cluster.advance(3)
        self.line.received()
        read(self.line)
        seeks = note_keys(self, "key_suffixes")
        summary = self.ask("XPENDING", "s", "g")
        self.assertEqual(summary, [300, b"1-0", b"300-0", [[b"ada", b"300"]]])
        self.assertLess(len(seeks), 10)

    def test_rows_are_swept(self) -> None:
        """A group that is made again has nothing of its predecessor."""
        self.patch(consumer_group, "HEAD_ITEMS_MAX", 0)
        for removal in ("XGROUP", "DESTROY", "s", "g"), ("DEL", "s"):
            self.ask(*CREATE)
            add(self.line, "a", "b")
            read(self.line)
            self.cluster.advance(10)
            self.assertEqual(len(pending(self.line)), info(self.line)[b"pending"])
            self.assertGreater(rows(self.node(0)), 2)
            self.ask(*removal)
            self.ask(*CREATE)
            self.assertEqual(
                [pending(self.line), info(self.line)[b"consumers"]], [[], 0]
            )
            self.ask("DEL", "s")
            self.cluster.advance(10)
            self.assertEqual(rows(self.node(0)), 0)

    def test_idle_entries_are_claimed(self) -> None:
        """
        An entry is claimed only after its idle time, and its count of deliveries grows.
        """
        self.ask(*CREATE)
        [first] = add(self.line, "a")
        read(self.line)
        claim = "XAUTOCLAIM", "s", "g", "bob", 2000, 0
        self.assertEqual(self.ask(*claim), [b"0-0", [], []])
        self.cluster.advance(2)
        self.assertEqual(self.ask(*claim), [b"0-0", [[first, [b"job", b"a"]]], []])
        [[_, owner, idle_ms, count]] = ask(self.line, "XPENDING", "s", "g", "-", "+", 9)
        self.assertEqual((owner, count, idle_ms < 100), (b"bob", 2, True))

    def test_a_future_id(self) -> None:
        """A group that is set to a future id skips the entries up to that id."""
        self.ask("XGROUP", "CREATE", "s", "g", "5-0", "MKSTREAM")
        for number, value in enumerate("abc", 4):
            self.ask("XADD", "s", number, "job", value)
        self.assertEqual((info(self.line)[b"lag"], read(self.line)), (1, "c"))

    def test_limits(self) -> None:
        """Idle consumers make room; other limits give an error that names them."""
        self.patch(consumer_group, "CONSUMERS_MAX", 10)
        self.patch(consumer_group, "GROUPS_MAX", 1)
        self.ask(*CREATE)
        self.assert_refused(
            self.ask("XGROUP", "CREATE", "s", "h", 0), "groups of a stream"
        )
        creates = "XGROUP", "CREATECONSUMER", "s", "g"
        self.assert_refused(self.ask(*creates, "x" * 1025), "the limit is 1024")
        for number in range(15):
            self.assertEqual(self.ask(*creates, f"idle{number}"), 1)
        for number in range(10):
            add(self.line, "a")
            self.assertEqual(read(self.line, who=f"busy{number}"), "a")
        self.assert_refused(self.ask(*creates, "more"), "with pending entries is 10")


class BlockingTests(RedisCase):
    """Consumers wait at a replica and at a proxy."""

    def setUp(self) -> None:
        self.start(4, k=3)
        self.producer = self.connect(1)
        self.producer.ask(*CREATE)
        self.workers = [self.connect(at) for at in (2, 3)]
        for at, line in enumerate(self.workers):
            line.send("XREADGROUP", "GROUP", "g", at, "BLOCK", 0, "STREAMS", "s", ">")
            self.cluster.advance(0.2)

    def test_each_entry_once(self) -> None:
        """Waiting consumers are served in their order, and exist while they wait."""
        self.assertEqual(info(self.producer)[b"consumers"], 2)
        for line in self.workers:
            [added] = add(self.producer, "a")
            self.assertEqual(
                line.answer(limit_s=0.1), [[b"s", [[added, [b"job", b"a"]]]]]
            )
        self.assertEqual(len(pending(self.producer)), 2)

    def test_a_failover(self) -> None:
        """Consumers go on waiting at the next primary."""
        self.cluster.kill(self.names[0])
        self.cluster.advance(6)
        add(self.producer, "a")
        self.cluster.advance(1)
        self.assertEqual(sum(len(line.received()) for line in self.workers), 1)

    def test_a_lost_reply(self) -> None:
        """The entry stays pending, and goes to the next consumer without a claim."""
        self.cluster.kill(self.names[2])
        [added] = add(self.producer, "a")
        self.assertEqual(
            (pending(self.producer), self.workers[1].received()), ([added], [])
        )
        self.cluster.advance(12)
        reply = [[b"s", [[added, [b"job", b"a"]]]]]
        self.assertEqual(self.workers[1].received(), [reply])
        self.cluster.advance(12)
        self.assertEqual((read(self.producer), pending(self.producer)), ("", [added]))

    def test_the_group_ends(self) -> None:
        """Waiting consumers get an error when their group ends."""
        self.producer.ask("XGROUP", "DESTROY", "s", "g")
        for line in self.workers:
            self.assert_refused(line.answer(), "NOGROUP")


class OvertakenWriteTests(RedisCase):
    """A node has got the push of a write, and cannot pull those of a third node."""

    def setUp(self) -> None:
        self.start(3, k=3, redis_local=True)
        self.lines = [self.connect(at) for at in range(3)]
        self.cluster.advance(1)

    def cut(self, *links: tuple[int, int]) -> None:
        """Cut links, each in one direction."""
        faults = self.cluster.network.faults
        faults.cuts |= {(self.names[one], self.names[other]) for one, other in links}

    def heal(self) -> None:
        self.cluster.network.heal()
        self.cluster.advance(8)

    def add_behind_gap(self) -> None:
        """Add entries of which the primary lacks the rows of the second node."""
        self.cut((1, 0), (0, 1), (0, 2))
        for at, letter in (1, "a"), (2, "b"):
            add(self.lines[at], letter * 3000)
            self.cluster.advance(0.05)

    def test_a_new_group(self) -> None:
        """A new group gets the entries whose rows were in transit at its creation."""
        self.add_behind_gap()
        self.assertEqual(ask(self.lines[0], *CREATE), "OK")
        self.heal()
        self.assertEqual(read(self.lines[0]), "ab")

    def test_a_delivery(self) -> None:
        """A delivery waits for the rows of earlier entries."""
        ask(self.lines[0], *CREATE)
        self.cluster.advance(1)
        self.add_behind_gap()
        self.assertEqual(read(self.lines[0]), "")
        self.heal()
        self.assertEqual(read(self.lines[0]), "ab")

    def test_a_claim(self) -> None:
        """A pending entry stays, although a new primary lacks the entry itself."""
        self.patch(consumer_group, "HEAD_ITEMS_MAX", 0)
        first, second, third = self.lines
        ask(first, *CREATE)
        self.cluster.advance(1)
        self.cut((0, 2), (2, 0))
        network, carries = self.cluster.network, self.cluster.network.carries
        only_pushes = self.patch(
            network,
            "carries",
            lambda *link, **how: (
                carries(*link, **how)
                and network.last_sent[link] not in {"Pull", "Exchange"}
            ),
        )
        ids = add(first, "a")
        read(first)
        self.cluster.kill(self.names[0])
        ask(second, "XAUTOCLAIM", "s", "g", "bob", 0, 0)
        self.cluster.advance(0.1)
        self.cut((1, 2), (2, 1))
        only_pushes.restore()
        self.cluster.advance(6)
        self.assertEqual(pending(third), ids)
        self.assertEqual(ask(third, "XAUTOCLAIM", "s", "g", "eve", 0, 0)[2], [])
        again = "XREADGROUP", "GROUP", "g", "bob", "STREAMS", "s", 0
        self.assertEqual(ask(third, *again), [[b"s", []]])
        self.heal()
        self.assertEqual(pending(second), ids)


class SiteTests(SitesCase):
    """Two sites, or the two sides of a partition; the entries are in the head."""

    size = 1

    def setUp(self) -> None:
        self.spread("ab", k=2)
        self.east, self.west = self.lines

    def cut(self) -> None:
        self.cluster.advance(1)
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.cluster.advance(6)

    def heal(self) -> None:
        self.cluster.network.heal()
        self.cluster.advance(8)

    def add(self, line: SimulatedRedisClient, letters: str) -> list[bytes]:
        return add(line, *[letter * self.size for letter in letters])

    def test_connected(self) -> None:
        """An entry that arrives behind the last delivered id is delivered, once."""
        ask(self.west, *CREATE)
        late, early = self.add(self.west, "w") + self.add(self.east, "e")
        self.assertLess(late, early)
        self.assertEqual(read(self.east), "e")
        self.cluster.advance(1)
        self.assertEqual(info(self.west)[b"lag"], 1)
        self.assertEqual([read(self.west), read(self.east)], ["w", ""])
        self.assertEqual(ask(self.west, "XACK", "s", "g", late, early), 2)
        self.cluster.advance(1)
        self.assertEqual(pending(self.east), [])

    def test_ids_differ(self) -> None:
        """
        Ids differ even if two sites make them in one millisecond, or if clients choose
        them.
        """
        for line in self.lines:
            line.write(
                b"XADD s * job a\r\n" * 3 + b"XADD t 1-* job a\r\nXADD u 1 a b\r\n"
            )
        self.cluster.advance(3)
        east, west = self.east.received(), self.west.received()
        self.assertEqual(len({*east[:4], *west[:4]}), 8)
        self.assert_refused(west[4], "equal or smaller")

    def test_a_partition(self) -> None:
        """Each side goes on; afterwards nothing is skipped or delivered again."""
        ask(self.east, *CREATE)
        [both] = self.add(self.east, "a")
        self.cut()
        kept, _ = self.add(self.west, "wx")
        done, _ = self.add(self.east, "ef")
        self.assertEqual(read(self.west, "COUNT", 2, who="bob"), "aw")
        self.assertEqual(read(self.east, "COUNT", 2), "ae")
        ask(self.east, "XACK", "s", "g", both, done)
        self.heal()
        for line in self.lines:
            self.assertEqual(pending(line), [both, kept])
            self.assertEqual(
                [info(line)[name] for name in (b"lag", b"pending")], [2, 2]
            )
        self.assertEqual([read(self.west), read(self.east)], ["xf", ""])

    def test_both_sides_create_the_group(self) -> None:
        """The two groups merge into one, with the pending entries of both."""
        self.cut()
        ids = []
        for line, name in zip(self.lines, "ew", strict=True):
            ask(line, *CREATE)
            ids += self.add(line, name)
            read(line, who=name)
        self.heal()
        self.assertEqual((pending(self.west), info(self.west)[b"consumers"]), (ids, 2))
        self.assertEqual(
            (ask(self.west, "XACK", "s", "g", *ids), read(self.east)), (2, "")
        )

    def test_setid_wins(self) -> None:
        """XGROUP SETID wins against the deliveries of the other side."""
        ask(self.east, *CREATE)
        self.add(self.east, "ab")
        self.cut()
        read(self.west)
        ask(self.east, "XGROUP", "SETID", "s", "g", 0)
        self.heal()
        self.assertEqual(read(self.west), "ab")

    def test_a_copy_skips_nothing(self) -> None:
        """
        The group of a renamed stream has only an id to go by, so it delivers again the
        entries after a late one.
        """
        ask(self.east, *CREATE)
        self.cut()
        self.add(self.west, "w")
        self.add(self.east, "e")
        read(self.east)
        self.heal()
        ask(self.east, "RENAME", "s", "t")
        ask(self.east, "RENAME", "t", "s")
        self.assertEqual(read(self.east), "we")

    def test_idle_consumers_stay_local(self) -> None:
        """
        Neither an empty poll nor a try to create an existing group waits for the other
        site.
        """
        ask(self.west, *CREATE)
        read(self.west)
        self.assert_refused(self.west.ask(*CREATE, limit_s=LOCAL_S), "BUSYGROUP")
        polls = "XREADGROUP GROUP g ada STREAMS s >", "XAUTOCLAIM s g ada 0 0"
        self.assertLess(self.run_all(polls, 0.5, [self.west])[0], LOCAL_S)


class RowTests(SiteTests):
    """The same with the entries and the pending ones in rows."""

    size = 3000

    def setUp(self) -> None:
        super().setUp()
        self.patch(consumer_group, "HEAD_ITEMS_MAX", 0)
