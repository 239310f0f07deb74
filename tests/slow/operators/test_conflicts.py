"""After a heal, the cluster lists the writes that have lost, and no others."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import ensureDeferred
from twisted.logger import capturedLogs, formatEvent

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.core.keys.databases import encoded_key
from twisted_kvs.core.messages.losses import (
    BYTES_MAX,
    LOSSES_MAX,
    OF_KEY_MAX,
    AskLosses,
    Loss,
    Losses,
    newest,
)
from twisted_kvs.core.messages.options import ReadOptions, RequestOptions
from twisted_kvs.core.messages.requests import Operation, Selection
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.queries.losers import lost_versions
from twisted_kvs.core.replica.pending import PendingSiblings
from twisted_kvs.node import Node
from twisted_kvs.operators import conflicts
from twisted_kvs.simulation.world.redis_client import RefusedCommand

ALL = AskLosses()
MANY = " ".join(f"f{n} {n}" for n in range(300))
OTHERS = " ".join(f"g{n} {n}" for n in range(900))
LOST = [
    # Before, the first side, the second and later side; what the first one loses.
    ("SET k 0", "SET k 1", "SET k 2", "write to write"),
    ("SET k 0", "SET k 1; EXPIRE k 900", "SET k 2", "write to write"),
    ("SET k 0", "SET k 1", "DEL k", "write to delete"),
    ("SET k 0", "DEL k", "SET k 2", "delete to write"),
    ("INCR k", "SET k 5", "SET k 6", "write to write"),
    ("INCR k", "SET k 5", "DEL k", "write to delete"),
    ("SET k 0", "SET k 5", "SET k 6; INCR k", "write to write"),
    ("SET k 0", "EXPIRE k 900", "SET k 1", "write to write"),
    ("SET k 0", "EXPIRE k 900", "DEL k", "write to delete"),
    ("HSET k f 0", "EXPIRE k 900", "SET k text", "write to type"),
    ("INCR k", "INCR k", "SET k text", "write to write"),
    ("SET k 0", "INCR k", "SET k text", "write to write"),
    ("", "INCR k", "SET k text", "write to write"),
    ("HSET k f 0", "HINCRBY k f 1", "HSET k f text", "field f to write"),
    ("", "SADD k a", "HSET k f 1", "write to type"),
    ("", "SET k text", "RPUSH k a", "write to type"),
    ("HSET k f 0", "HSET k f 1 g 1", "HSET k f 2 h 2", "field f to write"),
    ("", "HSET k f 1", "HSET k f 2", "field f to write"),
    ("ZADD k 0 m", "ZADD k 1 m", "ZADD k 2 m", "score to write"),
    (f"HSET k {MANY}", "HSET k f7 a", "HSET k f7 b", "field f7 to write"),
    (f"HSET k {MANY}", "HSET k f7 a", f"HSET k f7 b {OTHERS}", "field f7 to write"),
    ("HSET k f 0", "HSET k f 1", f"HSET k f 2 {MANY}", "field f to write"),
    ("", f"HSET k f 1 {OTHERS}", f"HSET k f 2 {MANY}", "field f to write"),
]
MERGED = [
    ("SET k 0", "SET k 1", "SET k 1"),
    ("SET k 0", "DEL k", "DEL k"),
    ("SET k 0", "EXPIRE k 900", "EXPIRE k 800"),
    ("INCR k; SET k text", "EXPIRE k 900", "EXPIRE k 800"),
    ("INCR k", "SET k 7", "INCR k"),
    ("INCR k; SET k 5", "INCR k", "SET k 6"),
    ("", "SET k 1 PX 1", "SET k 2"),
    ("SET k 5", "INCR k", "INCRBY k 2"),
    ("SET k 5", "INCR k", "SET k 100"),
    ("SADD k a", "SADD k b c", "SADD k b; SREM k a"),
    ("RPUSH k a", "RPUSH k b", "RPUSH k c"),
    ("", "XADD k * f 1", "XADD k * f 2"),
    ("PFADD k a", "PFADD k b", "PFADD k c"),
    ("HSET k f 0", "HSET k f 1 g 1", "HSET k f 1 h 2"),
    ("HSET k f 0", "HINCRBY k f 1", "HINCRBY k f 2"),
    ("HSET k f 0", "HSET k f 1", "DEL k"),
    ("ZADD k 0 m", "ZINCRBY k 1 m", "ZINCRBY k 2 m"),
    (f"HSET k {MANY}", "HSET k f7 a", f"HSET k f8 b {OTHERS}"),
]


def loss(ts: int, key: str) -> Loss:
    """Return an entry for a list."""
    return Loss(ts, key, "write", "", "write", "", "")


class _Heals(RedisCase):
    def do(self, at: int, commands: str) -> None:
        line = self.connect(at)
        for command in filter(None, commands.split("; ")):
            self.assertNotIsInstance(line.ask(*command.split()), RefusedCommand)
        self.cluster.advance(0.1)

    def diverge(self, before: str, first: str, second: str) -> None:
        """Run commands before a partition, at node 0 alone, and later at node 1."""
        self.cluster.advance(1)
        self.do(0, before)
        self.cluster.advance(3)
        self.simulation.injector.partition(0b01)
        self.cluster.advance(4)
        self.do(0, first)
        self.do(1, second)
        self.simulation.injector.heal()

    def listed(self, at: int = 0, asked: AskLosses = ALL) -> Losses:
        gathering = ensureDeferred(self.node(at).conflicts.gather(asked))
        found, self.silent = self.cluster.wait(gathering)
        return found


class KindTests(_Heals):
    """Which concurrent writes are listed."""

    def check(self, **tuned: object) -> None:
        """Play all rows at once, each with a key of its own; ask each node alone."""
        rows = [*LOST, *[(*row, "") for row in MERGED]]
        self.start(2, k=2, **tuned)
        self.diverge(
            *[
                "; ".join(
                    f"{row[side]} ".replace(" k ", f" k{n} ").strip()
                    for n, row in enumerate(rows)
                )
                for side in range(3)
            ]
        )
        self.cluster.advance(15)
        expected = [
            (f"k{n}", row[3], *self.names) for n, row in enumerate(rows) if row[3]
        ]
        for node in self.nodes():
            found = [
                (
                    one.key,
                    " ".join(f"{one.what} {one.field} to {one.lost_to}".split()),
                    one.node,
                    one.winner,
                )
                for one in node.conflicts.answer(ALL).losses
            ]
            self.assertEqual(sorted(found), sorted(expected))
        self.check_marks(self.node(0))

    def check_marks(self, node: Node) -> None:
        """Check that a listing marks the keys whose versions show a hidden one."""

        def read(operation: Operation, key: str, **selection: Any) -> Any:
            options = RequestOptions(read=ReadOptions(selection=Selection(**selection)))
            reading = node.reads.route_read(operation, key, EMPTY_PAYLOAD, options)
            return self.cluster.wait(reading)

        marks = set()
        for entry in read(Operation.KEYS, "", values=False, conflicts=True).entries:
            versions = read(Operation.VERSIONS, entry.key)
            is_hidden = not versions.merged or any(
                one.value is not None and not one.joined for one in versions.siblings
            )
            expected = is_hidden if len(versions.siblings) > 1 else None
            self.assertEqual(entry.has_conflict, expected, entry.key)
            marks.add(entry.has_conflict)
        self.assertLessEqual({True, False}, marks)

    def test_one_message(self) -> None:
        """Each replica lists exactly the writes that reads no longer show."""
        self.check()

    def test_the_later_side_loses(self) -> None:
        """An earlier text hides increments, and an earlier write beats a renewal."""
        self.start(2, k=2)
        self.diverge("MSET n 0 k 0", "MSET n text k 1", "INCR n; EXPIRE k 900")
        self.cluster.advance(5)
        found = [(one.key, one.winner, one.node) for one in self.listed().losses]
        self.assertEqual(found, [("n", *self.names), ("k", *self.names)])

    def test_delta_in_parts(self) -> None:
        """
        Each replica lists the same losses if the other side's writes need several
        messages.
        """
        self.check(delta_part_versions_max=3)


class ListTests(_Heals):
    """The list of a cluster."""

    def test_same_at_each_node(self) -> None:
        """
        A proxy and a restarted replica show the list, too; dead members are named.
        """
        self.start(4, k=3)
        self.diverge("SET k 0", "SET k 1", "DEL k")
        self.cluster.advance(15)
        found = self.listed()
        self.assertEqual([one.key for one in found.losses], ["k"])
        self.cluster.kill(self.names[1])
        self.assertEqual((self.listed(3), self.silent), (found, [self.names[1]]))
        self.cluster.start([self.names[1]])
        self.cluster.advance(5)
        for at in range(4):
            self.assertEqual((self.listed(at), self.silent), (found, []))

    def test_databases_and_prefixes(self) -> None:
        """A question about one database or prefix shows no key of another."""
        self.start(2, k=2)
        keys = "SET a1 {0}; SET b {0}; SET a\x01 {0}; SELECT 3; SET a2 {0}"
        self.diverge("", keys.format(1), keys.format(2))
        self.cluster.advance(5)
        odd, third = encoded_key(0, b"a\x01"), encoded_key(3, b"a2")
        for asked, expected in [
            (ALL, ["a1", "b"]),
            (AskLosses(prefix="a"), ["a1"]),
            (AskLosses(prefix=encoded_key(0, b"")), ["a1", "b", odd]),
            (AskLosses(prefix=encoded_key(0, b"a")), ["a1", odd]),
            (AskLosses(prefix=encoded_key(3, b"")), [third]),
            (AskLosses(keys=(third,)), [third]),
        ]:
            found = self.listed(asked=asked)
            self.assertCountEqual([one.key for one in found.losses], expected)
        cut = self.listed(asked=AskLosses(limit=1))
        self.assertEqual([one.key for one in cut.losses], ["b"])
        self.assertEqual(cut.dropped_ts, self.listed().losses[1].ts)

    def test_many_conflicts(self) -> None:
        """A node examines a few conflicts in each turn, and logs one line."""
        self.start(2, k=2, delta_part_versions_max=100)
        turns = list[float]()

        def counted(*arguments: Any) -> object:
            turns.append(self.cluster.clock.seconds())
            return lost_versions(*arguments)

        self.patch(conflicts, "lost_versions", counted)
        self.patch(conflicts, "UNITS_MAX", 10)
        pairs = " ".join(f"k{n} secret{{0}}" for n in range(400))
        with capturedLogs() as events:
            self.diverge("", f"MSET {pairs.format(1)}", f"MSET {pairs.format(2)}")
            self.cluster.advance(15)
        self.assertEqual(len(self.listed().losses), 400)
        self.assertLessEqual(max(map(turns.count, set(turns))), 2 * 10)
        lines = [line for line in map(formatEvent, events) if "--conflicts" in line]
        self.assertEqual(len(lines), 2)
        self.assertIn("keys: 400,", lines[0])
        self.assertIn(self.names[0], lines[0])

    def test_written_before_it_is_examined(self) -> None:
        """A write that replaces the siblings at once does not hide the loss."""
        self.start(2, k=2, delta_part_versions_max=1)
        self.patch(conflicts, "UNITS_MAX", 0)
        self.diverge("SET a 0", "SET k 1; SET b 1", "SET k 2; SET c 2")
        self.cluster.advance(5)
        self.do(0, "SET k 3")
        self.patch(conflicts, "UNITS_MAX", 10)
        self.cluster.advance(1)
        self.assertEqual([one.key for one in self.listed().losses], ["k"])

    def test_full_queue(self) -> None:
        """A commit examines the keys for which the queue has no room."""
        self.start(2, k=2)
        self.patch(conflicts, "UNITS_MAX", 0)
        self.patch(conflicts, "QUEUED_MAX", 0)
        self.diverge("", "MSET a 1 b 1", "MSET a 2 b 2")
        self.cluster.advance(5)
        self.assertEqual(len(self.node(0).conflicts.answer(ALL).losses), 2)

    def test_ordinary_writes_are_not_examined(self) -> None:
        """Without a concurrent version there is no work."""
        self.start(2, k=2)
        self.cluster.advance(3)
        self.patch(conflicts.Conflicts, "_examine", self.fail)
        self.do(0, "SET k 0; SET k 1; HSET h f 1; HSET h f 2; DEL k")
        self.cluster.advance(10)
        self.assertEqual(self.listed(), Losses([]))

    def test_large_delta_loads_only_contested_keys(self) -> None:
        """The search for conflicts does not load the keys that a delta overwrites."""
        self.start(2, k=2, delta_part_versions_max=2)
        loaded: set[str] = set()
        prepare, work = PendingSiblings.prepare, conflicts.Conflicts._work_once

        def noting(antichains: PendingSiblings, keys: list[str]) -> None:
            loaded.update(keys)
            prepare(antichains, keys)

        def working(search: conflicts.Conflicts) -> None:
            # The merge of the delta looks up its keys, too.
            noted = self.patch(PendingSiblings, "prepare", noting)
            work(search)
            noted.restore()

        self.patch(conflicts, "SCANNED_MAX", 2)
        self.patch(conflicts.Conflicts, "_work_once", working)
        self.diverge("MSET a 0 b 0 c 0 d 0", "SET k 1", "SET a 1; DEL b c d; SET k 2")
        loaded.clear()
        self.cluster.advance(5)
        self.assertEqual(loaded, {"k"})
        self.assertEqual(len(self.node(0).conflicts.answer(ALL).losses), 1)


class LimitTests(RedisCase):
    """A list keeps the newest losses, and says up to when it has dropped others."""

    def test_entries(self) -> None:
        """The number of entries has a limit."""
        found = newest([Losses([loss(n, f"k{n}") for n in range(LOSSES_MAX + 8)])])
        self.assertEqual((len(found.losses), found.dropped_ts), (LOSSES_MAX, 7))

    def test_bytes(self) -> None:
        """Long keys leave room for fewer entries."""
        found = newest([Losses([loss(n, f"{n:4000}") for n in range(1000)])])
        self.assertLessEqual(sum(one.size for one in found.losses), BYTES_MAX)
        self.assertEqual(found.dropped_ts, found.losses[-1].ts - 1)

    def test_one_key(self) -> None:
        """The losses of one key do not displace older ones of other keys."""
        found = newest(
            [Losses([loss(n, "k") for n in range(50)]), Losses([loss(1, "a")])]
        )
        self.assertEqual([one.key for one in found.losses], ["k"] * OF_KEY_MAX + ["a"])
        self.assertEqual(found.dropped_ts, 49 - OF_KEY_MAX)
