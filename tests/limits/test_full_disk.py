"""A disk that takes no more: reads go on, writes go elsewhere, nothing is lost."""

from __future__ import annotations

import os
import subprocess

from tests.process.asking import (
    Answer,
    delete,
    early_count,
    get,
    put,
    status,
)
from tests.process.harness import (
    NodeProcess,
    free_names,
    start_all,
    wait_serving,
    wait_until,
)
from tests.process.ledger import Ledger, early_settings
from tests.worst.registers import Registers, number_of
from tests.worst.small_disks import DISK_BYTES, VALUE, SmallDiskCase, WayOutCase
from twisted_kvs.storage.early_writes import FREE_BYTES_MIN

WRITES = 150


class FullDiskTests(SmallDiskCase):
    """One of two nodes has a small disk of its own."""

    def setUp(self) -> None:
        """Mount a disk, and start both nodes."""
        super().setUp()
        self.mount(DISK_BYTES)
        names = free_names(2)
        view = ",".join(names)
        data = str(self.disk / "store")
        self.full = self.node(names[0], K="2", VIEW=view, KVS_DATA_DIR=data)
        self.other = self.node(names[1], K="2", VIEW=view)
        start_all(self.nodes)
        for node in self.nodes:
            wait_serving(node.name)
        self.load = Registers(names[:1], writers=3)

    def fill_until_full(self) -> None:
        """Also take the space that the node frees by truncating its log."""

        def is_full() -> bool:
            self.fill()
            return self.is_full()

        wait_until("it is full", is_full)

    def wait_for_writes(self) -> None:
        """Wait until some more writes were acknowledged."""
        wanted = len(self.load.dots()) + WRITES
        wait_until("writes", lambda: len(self.load.dots()) >= wanted, within_s=30)

    def is_full(self) -> bool:
        """Ask the node whether its disk is full."""
        return bool(status(self.full.name)["disk_full"])

    def assert_has_all(
        self, node: NodeProcess | None = None, least: dict[str, int] | None = None
    ) -> None:
        """
        Everything that was acknowledged is shown; by the full node if not said.

        :param least: what must be shown, if not all.
        """
        name = (node or self.full).name
        wanted = self.load.acknowledged() if least is None else least
        for key, number in wanted.items():
            answer = get(name, key)
            self.assertEqual(answer.status, 200, (key, number, answer))
            found = number_of(key, answer.fields["value"])
            self.assertTrue(number <= found <= self.load.tried()[key], (key, found))

    def test_writes_go_to_another_replica(self) -> None:
        """Clients notice nothing of a full disk where another replica can be asked."""
        with self.load.running():
            self.wait_for_writes()
            self.fill_until_full()
            self.wait_for_writes()
            self.assertTrue(self.is_full())
            # Which cannot take in what was written elsewhere, but reads go on.
            self.assert_has_all(self.other)
            self.assertEqual(get(self.full.name, "w0k1").status, 200)
            self.make_room()
            wait_until("it takes writes", lambda: not self.is_full())
            self.wait_for_writes()
        # A write that was under way may have been told that its outcome is unknown.
        self.assertLessEqual(set(self.load.statuses), {200, 201, 503, 504})
        wait_until(
            "it has caught up",
            lambda: not status(self.other.name)["peers"][self.full.name]["lag_s"],
        )
        self.restart_and_check()

    def test_writes_are_refused_without_another_replica(self) -> None:
        """Alone, a node with a full disk says 507 in time, reads, and recovers."""
        self.other.kill()
        with self.load.running():
            self.wait_for_writes()
            self.fill_until_full()
            refused = wait_until(
                "507", lambda: [a for a in [self.try_write()] if a.status == 507]
            )
            self.assert_in_time([refused[0].seconds])
            self.assert_has_all()
            self.make_room()
            wait_until("room", lambda: self.try_write().status in (200, 201))
            self.wait_for_writes()
        self.restart_and_check()

    def test_a_start_on_a_full_disk(self) -> None:
        """A node that ends while its disk is full starts, and shows all it has."""
        with self.load.running():
            self.wait_for_writes()
            early = self.load.acknowledged()
            self.fill_until_full()
        self.assert_has_all(self.other)
        self.other.kill()
        self.assert_has_all(least=early)
        # It lacks what it has forwarded since, or pushed during a commit that failed.
        shown = {key: get(self.full.name, key) for key in self.load.acknowledged()}
        own = {
            key: number_of(key, answer.fields["value"])
            for key, answer in shown.items()
            if answer.status == 200
        }
        # The last start finds no files beside the database, and no space for them.
        for end in (self.full.kill, self.full.stop, self.full.kill):
            end()
            self.fill()
            start_all([self.full])
            self.assert_has_all(least=own)
            wait_until("507", lambda: self.try_write().status == 507)
            self.assertTrue(self.is_full())
        self.make_room()
        wait_until("room", lambda: self.try_write().status in (200, 201))
        self.restart_and_check(own)

    def test_read_only(self) -> None:
        """A node whose disk is mounted read-only names that as the cause."""
        self.full.stop()
        subprocess.run(["mount", "-o", "remount,ro", str(self.disk)], check=True)
        self.full.start()
        self.assertNotEqual(self.full.ended(), 0)
        self.assertIn("on a read-only file system", self.full.tail())

    def try_write(self) -> Answer:
        """Add a key at the node whose disk is full."""
        return put(self.full.name, os.urandom(8).hex(), "x" * 9000)

    def restart_and_check(self, least: dict[str, int] | None = None) -> None:
        """After kill -9 the store is whole and has everything."""
        self.full.kill()
        start_all([self.full])
        self.assert_has_all(least=least)
        print(f"\n  answers: {self.load.statuses}")


class EarlyFullDiskTests(SmallDiskCase):
    """A node that answers a Redis client from its log (R55)."""

    def setUp(self) -> None:
        """Start it on a disk with enough room for early answers."""
        super().setUp()
        self.mount(FREE_BYTES_MIN + DISK_BYTES)
        [name], data = free_names(1), str(self.disk / "store")
        settings = early_settings(name)
        self.full = self.node(name, K="1", VIEW=name, KVS_DATA_DIR=data, **settings)
        self.ledger = Ledger(name)
        start_all(self.nodes)

    def test_little_room(self) -> None:
        """Writes wait for their commit before the disk is full; a metric says why."""
        name, ledger = self.full.name, self.ledger
        metric = 'fallbacks_total{reason="disk_space"}'
        with ledger.connected():
            ledger.write_early()
            (self.disk / "ballast").write_bytes(bytes(DISK_BYTES))
            wait_until("it waits", lambda: ledger.write() and early_count(name, metric))
            self.make_room()
            ledger.write_early()
            ledger.check()

    def test_full_at_once(self) -> None:
        """The reserve takes the last early writes, and the node starts again."""
        ledger = self.ledger
        with ledger.connected():
            ledger.write_early(20)
            self.full.pause()
            self.fill()
            self.full.resume()
            wait_until("a commit", lambda: ledger.ask("WAITAOF 1 0 0")[0][0][1] == 1)
            wait_until("a refusal", lambda: not ledger.write())
            ledger.check()
        for end in self.full.kill, self.full.stop:
            end()
            self.fill()
            start_all([self.full])
            with ledger.connected():
                ledger.check()
        self.make_room()
        with ledger.connected():
            ledger.write_early()
            ledger.check()


class WayOutTests(WayOutCase):
    """Clients fill the disks of all replicas, and nothing else can be removed."""

    def test_deletes(self) -> None:
        """Deletes work even after a restart on a disk that other files have filled."""
        self.begin(3)
        self.write_until_full("SET", "{}", VALUE)
        self.assertEqual(put(self.names[1], "new", VALUE).status, 507)
        for node, disk in zip(self.nodes, self.disks, strict=True):
            self.disk = disk
            node.kill()
            self.fill()
        start_all(self.nodes)
        for name in self.names:
            wait_serving(name)
        self.wait_for(is_full=True)
        self.assertEqual(delete(self.names[2], "k0").status, 200)
        wait_until(
            "FLUSHALL",
            lambda: self.redis("FLUSHALL") and self.redis("DBSIZE") == 0,
            within_s=60,
        )
        self.assert_recovers()

    def test_pops(self) -> None:
        """Workers drain a queue that has filled the disks."""
        self.begin(3)
        self.write_until_full("RPUSH", "jobs", VALUE)
        wait_until(
            "an empty queue",
            lambda: self.redis("LPOP", "jobs", "5") == b"-1",
            within_s=90,
        )
        self.assert_recovers()

    def test_expiry(self) -> None:
        """No client has to do anything."""
        self.begin(3)
        self.write_until_full("SET", "{}", VALUE, "EX", "40")
        self.assert_recovers()

    def test_eviction(self) -> None:
        """A cache goes on although its cap exceeds the disks."""
        self.begin(1, KVS_DATA_BYTES_MAX="1gb", KVS_EVICTION_POLICY="allkeys-lru")
        self.write_until_full("SET", "{}", VALUE)
        self.assert_recovers()

    def test_rewrite_that_does_not_fit(self) -> None:
        """Deletes still work after a rewrite of a large value was refused."""
        self.begin(1)
        self.assertEqual(self.redis("APPEND large", "x" * 5_000_000), 5_000_000)
        self.write_until_full("SET", "{}", VALUE)
        wait_until("a delete", lambda: self.redis("DEL k0") == 1)
        for n in range(1, 4):
            self.fill()
            self.assertIn("MISCONF", str(self.redis("EXPIRE large 9999")))
            self.assertEqual(self.redis(f"DEL k{n}"), 1)

    def test_groups(self) -> None:
        """The processes of one machine leave each other their reserves."""
        self.begin(1, KVS_GROUPS="2")
        [name], keys = self.names, list[str]()
        while put(name, key := f"k{len(keys)}", VALUE).status == 201:
            keys.append(key)
        self.fill()
        for key in keys:
            self.assertEqual(delete(name, key).status, 200)
        self.assert_recovers()
