"""A backup is the store at one moment, whatever clients do during the export."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from click.testing import CliRunner, Result
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.memory import MemoryClient, World
from twisted_kvs.cli.main import main
from twisted_kvs.client import backup
from twisted_kvs.commands import exported_parts
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import Unanswered
from twisted_kvs.core.replica.operations import hidden_siblings
from twisted_kvs.requests.export import batches, sources
from twisted_kvs.requests.export.exports import Export

JOBS = [f"job {n}" for n in range(2500)]
REPLICA, PROXY = 0, 3


class SnapshotCase(SynchronousTestCase):
    """Three replicas and a proxy, with a long list."""

    def setUp(self) -> None:
        self.patch(batches, "BATCH_ITEMS", 1)
        self.world = World()
        self.world.start(4)
        self.kvs = self.connect(REPLICA)
        self.kvs.run(["RPUSH", "wait", *JOBS])

    def connect(self, at: int) -> MemoryClient:
        client = MemoryClient(self.world, self.world.names[at])
        self.addCleanup(client.close)
        return client

    def snapshots(self) -> int:
        """Return how many snapshots the nodes have open."""
        nodes = self.world.cluster.nodes.values()
        return sum(len(one.requests.reading.export_sources._sources) for one in nodes)

    def rest(self, seconds: float) -> None:
        self.world.wait(lambda: False, seconds)


class MomentTests(SnapshotCase):
    """Clients write between any two pieces of the backup."""

    def export(
        self, at: int, work: Callable[[], object], **options: Any
    ) -> list[bytes]:
        saved = []
        for piece in backup.export(self.connect(at), **options):
            saved.append(piece)
            work()
        return saved

    def move(self) -> None:
        self.kvs.run(*[("LMOVE", "wait", "active", "RIGHT", "LEFT")] * 20)

    def restored_jobs(self, saved: list[bytes]) -> list[str]:
        self.kvs.run(["DEL", "wait", "active"])
        backup.load(self.kvs, saved)
        return [*self.kvs.get("wait"), *self.kvs.get("active")]

    def test_moved_jobs(self) -> None:
        self.move()
        self.move()
        for at in REPLICA, PROXY:
            self.assertEqual(self.restored_jobs(self.export(at, self.move)), JOBS)
        self.assertEqual(self.snapshots(), 0)

    def test_incremental(self) -> None:
        saved = self.export(PROXY, self.move)
        since = json.loads(saved[-1])["checkpoint"]
        changes = self.export(PROXY, self.move, since=since)
        self.assertNotIn(backup.RESET, b"".join(changes))
        self.assertEqual(self.restored_jobs(saved + changes), JOBS)

    def test_large_hashes_and_plain_keys(self) -> None:
        """A transaction is in the backup as a whole, or not at all."""
        self.patch(exported_parts, "ITEMS_MAX", 100)
        self.patch(exported_parts, "CHUNK_ITEMS", 100)
        for key in "ax":
            self.kvs.set_fields(key, {str(n): "10" for n in range(400)})

        def transfer() -> None:
            moves = ("HINCRBY", "a", 7, -2), ("HINCRBY", "x", 7, 1), ("INCR", "z")
            self.kvs.run(*moves)

        transfer()
        backup.load(self.kvs, self.export(PROXY, transfer))
        amounts = [*self.kvs.get("a").values(), *self.kvs.get("x").values()]
        self.assertEqual((sum(map(int, amounts)), self.kvs.get("z")), (7999, 1))

    def test_a_stream_is_saved_once(self) -> None:
        """Many changed rows of a consumer group do not repeat their stream."""
        self.patch(batches, "BATCH_BYTES", 1)
        self.kvs.run(*[("XADD", "s", n, "f", "v") for n in range(1, 50)])
        self.kvs.run(["XGROUP", "CREATE", "s", "g", 0])
        since = json.loads(self.export(REPLICA, list)[-1])["checkpoint"]
        for n in range(5):
            self.kvs.run(["XGROUP", "CREATECONSUMER", "s", "g", n], ["SET", n, n])
        changes = b"".join(self.export(REPLICA, list, since=since))
        self.assertEqual(changes.count(b'["1-0",'), 1)


class ReaderTests(SnapshotCase):
    """Snapshots last as long as their readers."""

    def begin(self, at: int) -> Iterator[bytes]:
        pieces = backup.export(self.connect(at))
        next(pieces)
        self.assertEqual(self.snapshots(), 1)
        return pieces

    def test_slow_reader_at_a_proxy(self) -> None:
        """The replica keeps the snapshot, although the proxy asks for no batch."""
        self.patch(sources, "ABANDONED_S", 7.0)
        read = Export.next

        async def slowly(export: Export) -> Any:
            await deferLater(self.world.cluster.clock, 9)
            return await read(export)

        self.patch(Export, "next", slowly)
        self.assertIn(b'"job 2499"', b"".join(backup.export(self.connect(PROXY))))

    def test_reader_leaves(self) -> None:
        for at in REPLICA, PROXY:
            self.begin(at)  # Python closes the dropped generator.
            self.rest(0.5)
            self.assertEqual(self.snapshots(), 0)

    def test_proxy_dies(self) -> None:
        self.patch(sources, "ABANDONED_S", 7.0)
        pieces = self.begin(PROXY)
        self.world.kill(self.world.names[PROXY])
        self.assertRaises(Unanswered, list, pieces)
        self.rest(8)
        self.assertEqual(self.snapshots(), 0)

    def test_replica_dies(self) -> None:
        """The export does not go on at another replica."""
        pieces = self.begin(PROXY)
        proxy = self.world.cluster.nodes[Name(self.world.names[PROXY])]
        [export] = proxy.requests.reading.exports._open
        self.world.kill(export.replica)
        error = self.assertRaises(Unanswered, list, pieces)
        self.assertIn(f"{export.replica}, which has the snapshot", str(error))


class CommandTests(SnapshotCase):
    """``kvs export`` replaces a good backup only by a good one."""

    def setUp(self) -> None:
        super().setUp()
        self.path = Path(self.mktemp())
        self.save(0)
        self.good = self.path.read_bytes()

    def run_export(self, status: int, *arguments: str) -> Result:
        given = ["export", *arguments, "--node", self.world.names[REPLICA]]
        result = CliRunner().invoke(
            main, given, obj=partial(MemoryClient, self.world), catch_exceptions=False
        )
        self.assertEqual(result.exit_code, status, result.stderr)
        return result

    def save(self, status: int, *arguments: str) -> str:
        return self.run_export(status, "--output", str(self.path), *arguments).stderr

    def assert_files(self, *suffixes: str) -> None:
        """Assert that the good backup is unchanged, and which files are beside it."""
        self.assertEqual(self.path.read_bytes(), self.good)
        names = sorted(one.name for one in self.path.parent.iterdir())
        self.assertEqual(names, [self.path.name + one for one in ("", *suffixes)])

    def test_broken_off(self) -> None:
        self.kvs.put("new", 1)
        read = batches.BackupBatches.next

        def then_die(source: batches.BackupBatches) -> Any:
            self.world.callLater(0.01, self.world.cut, self.world.names[REPLICA])
            return read(source)

        self.kvs.run(*[("SET", n, n) for n in range(100)])
        self.patch(batches.BackupBatches, "next", then_die)
        self.assertIn("nothing is saved", self.save(5))
        self.assert_files()

    def test_member_does_not_answer(self) -> None:
        """What could be saved is kept under another name."""
        self.kvs.put("new", 1)
        self.world.cluster.pause(list(self.world.cluster.processes)[1])
        self.assertIn("may lack acknowledged writes", self.save(5))
        self.assert_files(".incomplete")
        self.assertIn(b'"new"', Path(f"{self.path}.incomplete").read_bytes())
        self.assertIn('"live":true', self.run_export(5).stdout)

    def test_omitted_siblings(self) -> None:
        backup.load(self.kvs, [b'{"key":"k","value":1,"hidden":[{"value":2}]}'])
        self.patch(hidden_siblings, "HIDDEN_MAX", 0)
        self.assertRegex(self.save(5), "lacks 1 of .* of 'k'.*--winners")
        self.assert_files(".incomplete")
        self.save(0, "--winners")

    def test_a_value_is_no_omission(self) -> None:
        self.kvs.put("k", {"a": 1, "omitted": 2})
        self.save(0)

    def test_emptied_cluster(self) -> None:
        self.kvs.delete("wait")
        for form in "lines", "resp":
            self.assertIn("--allow-empty", self.save(5, "--format", form))
        self.assert_files()
        self.save(0, "--allow-empty")
        self.assertNotIn(b"job", self.path.read_bytes())
        self.save(0)

    def test_emptied_cluster_without_a_member(self) -> None:
        """While a member is away, the incomplete backup is the newest that there is."""
        self.world.cluster.pause(list(self.world.cluster.processes)[1])
        self.save(5)
        self.kvs.delete("wait")
        self.assertIn("--allow-empty", self.save(5))
        self.assertIn(b"job", Path(f"{self.path}.incomplete").read_bytes())

    def test_nothing_has_changed(self) -> None:
        """An incremental backup without keys is no sign of an emptied cluster."""
        self.path.with_name("full").write_bytes(self.good)
        self.save(0, "--since", str(self.path.with_name("full")))
        self.assertNotIn(b"job", self.path.read_bytes())
