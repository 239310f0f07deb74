"""Lists and streams of any length through the clients, exports and imports."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from twisted.internet.defer import ensureDeferred
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.memory import (
    AsyncInMemory,
    InMemory,
    MemoryClient,
    TwistedInMemory,
    World,
)
from twisted_kvs.cli.commands.conflicts import explain
from twisted_kvs.client import backup
from twisted_kvs.core.errors import BadRequest, Unanswered
from twisted_kvs.web.answers import Answers

JOBS = [f"job {n}" for n in range(2500)]


class SequenceCase(SynchronousTestCase):
    """A client at a proxy, and a queue of three pages."""

    def setUp(self) -> None:
        self.world = World()
        self.world.start(4)
        self.kvs = self.connect()
        self.kvs.run(["RPUSH", "q", *JOBS])

    def connect(self, at: int = 3, **options: Any) -> MemoryClient:
        """Return a new client of a node."""
        client = MemoryClient(self.world, self.world.names[at], **options)
        self.addCleanup(client.close)
        return client


class ReadTests(SequenceCase):
    """No call passes off a part of a list as the whole."""

    def test_get(self) -> None:
        """All three clients get every element."""
        for kind in (InMemory, AsyncInMemory, TwistedInMemory):
            way = kind(self.world)
            client = way.connect(self.world.names[0])
            self.assertEqual(way.wait(client.get("q")), JOBS)
            client.close()

    def test_a_sparse_list(self) -> None:
        """A page ends early if its elements are spread over very many rows."""
        self.kvs.delete("q")
        for _ in range(10):
            self.kvs.run(["RPUSH", "q", *["a" * 65, *["b" * 256] * 15] * 100])
            self.kvs.run(["LREM", "q", -1500, "b" * 256])
        self.assertEqual(self.kvs.get("q"), ["a" * 65] * 1000)

    def test_only_the_length(self) -> None:
        """Listings and kvs why show only the length; an import refuses that line."""
        why = explain(self.kvs.ask("GET", "/v1/versions/q"))
        self.assertIn("list of length 2500", why)
        [fields] = self.kvs.ask("GET", "/v1/keys")["keys"]
        with self.assertRaisesRegex(BadRequest, "0 of 2500 elements"):
            backup.load(self.kvs, [json.dumps(fields).encode()])


class PopTests(SequenceCase):
    """The network loses the answer to a pop."""

    def test_a_retry(self) -> None:
        """All three clients get that element from the next node."""
        for number, kind in enumerate((InMemory, AsyncInMemory, TwistedInMemory)):
            way = kind(self.world)
            client = way.connect(self.world.names[:2])
            way.wait(client.run(["LLEN", "q"]))
            for name in self.world.names:
                self.world.lose_answers(name)
            self.assertEqual(way.wait(client.run(["LPOP", "q"])), [JOBS[number]])
            client.close()


class BackupTests(SequenceCase):
    """A backup has whole lists and streams."""

    def test_there_and_back(self) -> None:
        """Elements, ids and TTLs return, once, however often they are imported."""
        other, name = self.connect(db=2), b"\xff\0"
        other.run(*[("XADD", name, n, "f", b"\xff" * 9000) for n in range(1, 41)])
        other.run(["XDEL", name, 40], ["EXPIRE", name, 900])
        before = other.read(name)
        self.world.wait(lambda: False, 0.2)
        saved = list(backup.export(self.kvs))
        self.kvs.put("q", "another type")
        other.delete(name)
        for at in (3, 1):
            self.assertEqual(backup.load(self.connect(at), saved).written, 2)
        self.world.wait(lambda: False, 0.2)
        self.assertEqual(self.kvs.get("q"), JOBS)
        after = other.read(name)
        assert before is not None
        assert after is not None
        self.assertEqual((after.value, after.expires), (before.value, before.expires))
        self.assertEqual(after.length, 39)
        self.assertEqual(other.run(["XADD", name, "40-*", "f", "v"]), ["40-1"])

    def test_a_hidden_version(self) -> None:
        """A value that has lost against a long list is saved as it was written."""
        line = b'{"key":"q","kind":"list","value":["%b"],"hidden":[{"value":1e400}]}'
        backup.load(self.kvs, [line % (b"x" * 3000)])
        saved = b"".join(backup.export(self.kvs))
        self.assertIn(b'xx"],"siblings":2,"hidden":[{"value":1e400}]}', saved)

    def test_a_busy_queue(self) -> None:
        """Pops do not make the export skip a job, and pushes do not prolong it."""
        worker, saved = self.connect(0), []
        for piece in backup.export(self.kvs):
            saved.append(piece)
            if b"job" in piece:
                worker.run(["LPOP", "q", 300], ["RPUSH", "q", *["new"] * 1100])
        backup.load(self.kvs, saved)
        self.assertEqual(self.kvs.get("q"), JOBS)

    def test_emptied_meanwhile(self) -> None:
        """A queue that is emptied before its turn is saved as it was."""
        self.kvs.run(["RPUSH", "r", *JOBS[:200]], ["EXPIRE", "r", 900])
        saved = []
        for piece in backup.export(self.kvs):
            saved.append(piece)
            if b"job" in piece:
                self.kvs.delete("r")
        self.kvs.put("r", "old")
        backup.load(self.kvs, saved)
        self.assertEqual(self.kvs.get("r"), JOBS[:200])

    def test_keep(self) -> None:
        """The first line decides for the whole list, whatever workers do meanwhile."""
        saved, worker = list(backup.export(self.kvs)), self.connect(0)

        def popping() -> Iterator[bytes]:
            for piece in saved:
                yield piece
                if b'"job 0"' in piece:
                    self.world.wait(lambda: False, 0.5)
                    worker.run(["LPOP", "q"])

        self.kvs.run(["LTRIM", "q", 0, 0])
        for expected in (None, JOBS[1:]):
            backup.load(self.kvs, popping(), only_new=True)
            self.assertEqual(self.kvs.get("q"), expected)

    def test_slow_nodes(self) -> None:
        """An export waits for a busy node, and an import for slow disks."""
        cluster, run = self.world.cluster, Answers.run
        self.patch(Answers, "run", lambda *a: deferLater(cluster.clock, 4, late, a))

        def late(arguments: Any) -> object:
            return ensureDeferred(run(*arguments))

        saved = list(backup.export(self.kvs))
        self.patch(Answers, "run", run)
        self.kvs.delete("q")
        for process in cluster.processes:
            process.disk.delay_s = 1.5, 1.5
        backup.load(self.kvs, saved)
        self.world.wait(lambda: False, 6)
        self.assertEqual(self.kvs.get("q"), JOBS)

    def test_a_silent_primary(self) -> None:
        """No second replica appends a part, and the error names the list."""
        saved, world = list(backup.export(self.kvs)), self.world
        [primary] = [
            one for one in world.cluster.processes if one.node.primary_order.is_primary
        ]

        def interrupted() -> Iterator[bytes]:
            for piece in b"".join(saved).splitlines(keepends=True):
                if b'"job 1000"' in piece:
                    world.wait(lambda: False, 0.5)
                    world.cluster.pause(primary)
                yield piece

        with self.assertRaisesRegex(Unanswered, "'q' may be incomplete"):
            backup.load(self.kvs, interrupted())

    def test_a_line_out_of_place(self) -> None:
        """A load cannot begin within a list, skip a part, or have one twice."""
        lines = b"".join(backup.export(self.kvs)).splitlines(keepends=True)
        first, second, third = [line for line in lines if b"job" in line]
        for wrong in ([second], [first, third], [first, second, second]):
            error = self.assertRaises(BadRequest, backup.load, self.kvs, wrong)
            self.assertEqual(error.at, len(wrong))
