"""
A power cut loses nothing that was acknowledged, and damages no store.

A process is watched while it writes (see ``recorder``).  Then its disk is built as a
cut would have left it, at many moments, each in two ways: with nothing but what was
synced, and with a random part of the rest.  The store must open from all of them.
"""

from __future__ import annotations

import random
import shutil
import time
from collections.abc import Iterator, Mapping

from tests.process.asking import ask, get, put
from tests.process.harness import free_names, patiently, start_all, wait_until
from tests.process.ledger import Ledger, early_settings
from tests.process.surviving import Said, check_store, last_said
from twisted_kvs.core.errors import StoreRefused
from twisted_kvs.core.settings import LARGE_BYTES
from twisted_kvs.core.values import OCTETS

from .case import WorstCase, end
from .recorder import Disk, read_events, recorder_variables
from .registers import Registers, number_of
from .stores import check_registers, directory_of, read_keys, read_large

CUTS = 150
ROUNDS = 3
NODE_CUTS = CUTS // 2
LARGE_CUTS = CUTS // 5
EARLY_CUTS, WINDOW_MS = CUTS // 5, 50
NODE_RESTARTS = 6
NODE_WRITES = 150
START_EVENTS = 40
"""The first of a process, after each of which the power is cut."""
LOST_ENOUGH = 20
"""Damaged stores that show that the test notices lost writes."""
LINES = 90
"""Told in each round before it is ended; several deltas are staged and folded."""


class StorePowerCutTests(WorstCase):
    """Cuts the power of a store that commits, stages and folds without end."""

    def setUp(self) -> None:
        """Watch a process that stores; killed and started again in between."""
        super().setUp()
        self.root = self.directory / "disk"
        self.root.mkdir()
        self.log = self.directory / "log"
        library = self.recorder()
        watched = recorder_variables(library, self.root, log=self.log)
        for turn in range(1, ROUNDS + 1):
            process = self.storing(self.root / "store", turn, watched)
            assert process.stdout is not None
            for _ in range(LINES):
                self.assertTrue(process.stdout.readline(), "it ended")
            end(process)

    def cuts(self, count: int, deaf_to: str = "") -> Iterator[Mapping[int, Said]]:
        """
        Cut the power at so many moments, twice each; the disk is at ``left`` then.

        Yields what had been acknowledged by then, in each round.
        """
        chance = random.Random(1)
        kinds = [event.kind for event in read_events(self.log)]
        starts = [n for n, kind in enumerate(kinds) if kind == "B"]
        moments = {n + after for n in starts for after in range(START_EVENTS)}
        rest = sorted(set(range(len(kinds))) - moments)
        moments.update(chance.sample(rest, count - len(moments)))
        disk = Disk(self.root, deaf_to=deaf_to)
        told: list[str] = []
        for number, event in enumerate(read_events(self.log)):
            disk.play(event)
            if event.kind == "B":
                told.append("")
            elif event.said:
                told[-1] += event.said
            if number in moments:
                said = {
                    turn: last_said(text.splitlines(keepends=True))
                    for turn, text in enumerate(told, start=1)
                }
                for luck in (None, chance):
                    self.left = self.directory / "left"
                    shutil.rmtree(self.left, ignore_errors=True)
                    disk.cut(self.left, luck)
                    yield said

    def test_acknowledged_commits_survive_power_cuts(self) -> None:
        """Whatever of the unsynced is left: all acknowledged is there, nothing half."""
        done = valid = 0
        for said in self.cuts(CUTS):
            check_store(self.left / "store", said)
            done += 1
            valid += any(told.get("valid") for told in said.values())
        self.assertEqual(done, 2 * CUTS)
        self.assertGreater(valid, done / 4, "hardly any cut was after a delta")
        print(f"{done} power cuts of a store: nothing lost, nothing damaged")

    def test_lost_writes_are_found(self) -> None:
        """On disks that ignore syncs of files, or of directories, writes are lost."""
        for deaf_to in ("files", "directories"):
            found = 0
            for said in self.cuts(ROUNDS * START_EVENTS + 20, deaf_to):
                try:
                    check_store(self.left / "store", said)
                except (AssertionError, StoreRefused):
                    found += 1
                if found == LOST_ENOUGH:
                    break
            self.assertEqual(found, LOST_ENOUGH, f"{deaf_to}: cuts seem to do no harm")


class LargeValuePowerCutTests(WorstCase):
    """Cuts the power of a node that overwrites values which it stores in pieces."""

    def setUp(self) -> None:
        """Watch a node that is killed and started again after half of the writes."""
        super().setUp()
        [self.name] = free_names(1)
        node = self.node(self.name, K="1", VIEW=self.name)
        self.root, self.log = self.directory / "kvs-data", self.directory / "log"
        self.root.mkdir()
        node.settings |= recorder_variables(self.recorder(), self.root, log=self.log)
        self.written: dict[str, tuple[str, bytes]] = {}
        """Key and value by dot, in the order of the writes."""
        chance, headers = random.Random(1), {"Content-Type": OCTETS}
        for _ in range(2):
            start_all([node])
            for key in "abaab":
                value = chance.randbytes(LARGE_BYTES + chance.randrange(LARGE_BYTES))
                answer = ask(
                    self.name, "PUT", f"/v1/raw/{key}", body=value, headers=headers
                )
                self.written[answer.headers["kvs-dot"]] = key, value
            node.kill()

    def test_large_values_survive_power_cuts(self) -> None:
        """Each key has its acknowledged value or a later one, whole; no piece leaks."""
        chance, disk = random.Random(1), Disk(self.root)
        kinds = [event.kind for event in read_events(self.log)]
        # Most is at risk just before a sync, and just after an answer.
        risky = [number - 1 for number, kind in enumerate(kinds) if kind == "S"]
        moments = set(chance.sample(risky, min(LARGE_CUTS, len(risky))))
        dots, acknowledged = list(self.written), 0
        for number, event in enumerate(read_events(self.log)):
            disk.play(event)
            if is_answer := event.said.strip() in dots:
                acknowledged = dots.index(event.said.strip()) + 1
            if is_answer or number in moments:
                shutil.rmtree(self.root)
                disk.cut(self.root, None if is_answer else chance)
                found = read_large(directory_of(self.directory, self.name), self.name)
                writes = list(self.written.values())
                allowed = dict(writes[:acknowledged]), dict(writes[: acknowledged + 1])
                self.assertTrue(found in allowed, f"after {acknowledged} writes")
        self.assertEqual(acknowledged, len(dots))
        print(f"{len(moments) + len(dots)} power cuts with large values: nothing lost")


class NodePowerCutTests(WorstCase):
    """Cuts the power of a node in a cluster that is written to over HTTP."""

    def setUp(self) -> None:
        """Watch one of two nodes; it is stopped, and killed, and started again."""
        super().setUp()
        names = free_names(2)
        for name in names:
            self.node(name, K="2", VIEW=",".join(names))
        self.victim, self.other = self.nodes
        self.root = self.directory / "kvs-data"
        self.root.mkdir()
        self.log = self.directory / "log"
        plain = dict(self.victim.settings)
        self.victim.settings |= recorder_variables(
            self.recorder(), self.root, log=self.log
        )
        self.load = Registers(names, writers=3)
        start_all(self.nodes)
        with self.load.running():
            for ended in (self.victim.stop, self.victim.kill):
                self.wait_for_writes()
                ended()
                self.wait_for_writes()
                start_all([self.victim])
            self.wait_for_writes()
        self.victim.kill()
        self.other.kill()
        self.victim.settings = plain

    def wait_for_writes(self) -> None:
        """Wait until some more writes were acknowledged."""
        wanted = len(self.load.dots()) + NODE_WRITES
        wait_until("writes", lambda: len(self.load.dots()) >= wanted, within_s=30)

    def test_acknowledged_writes_survive_power_cuts(self) -> None:
        """What the node had answered, before the cut, is in its store and is shown."""
        chance = random.Random(1)
        events = sum(1 for _ in read_events(self.log))
        moments = set(chance.sample(range(events), NODE_CUTS))
        restarts = set(chance.sample(sorted(moments), NODE_RESTARTS))
        disk = Disk(self.root)
        answered = self.load.dots()
        least: dict[str, int] = {}
        for number, event in enumerate(read_events(self.log)):
            disk.play(event)
            key, written = answered.get(event.said.strip(), ("", 0))
            # Of what it only handed on it promised nothing itself.
            if event.said.strip().startswith(f"{self.victim.name}#") and key:
                least[key] = max(written, least.get(key, 0))
            if number not in moments:
                continue
            shutil.rmtree(self.root)
            # Every other time with nothing but what was synced.
            disk.cut(self.root, chance if number % 2 else None)
            path = directory_of(self.directory, self.victim.name)
            check_registers(path, self.victim.name, least)
            if number in restarts:
                self.check_restart(least)
        self.assertGreater(len(least), 50, "hardly anything was written")
        print(f"{NODE_CUTS} power cuts of a node: nothing lost, nothing damaged")

    def check_restart(self, least: Mapping[str, int]) -> None:
        """The node starts on what is left, and shows all that it had answered."""
        start_all([self.victim])
        for key, number in least.items():
            shown = get(self.victim.name, key).fields
            self.assertGreaterEqual(number_of(key, shown["value"]), number)
        self.victim.kill()


class EarlyPowerCutTests(WorstCase):
    """Cuts the power of a node that answers a Redis client from its log (R55)."""

    def setUp(self) -> None:
        """Watch transactions, with a WAITAOF or an HTTP write after some windows."""
        super().setUp()
        [name] = free_names(1)
        node = self.node(name, K="1", VIEW=name, **early_settings(name, WINDOW_MS))
        self.root, self.log = self.directory / "kvs-data", self.directory / "log"
        self.root.mkdir()
        plain = node.settings
        watched = recorder_variables(self.recorder(), self.root, log=self.log)
        node.settings = plain | watched
        self.ledger = ledger = Ledger(name)
        self.answered_at: dict[int, float] = {}
        self.http_keys: dict[str, str] = {}
        start_all([node])
        with ledger.connected():
            ledger.write_early()
            for turn in range(6):
                if turn % 2:
                    answer = patiently(put, name, key := f"http{turn}", "v")
                    self.http_keys[answer.headers["kvs-dot"]] = key
                else:
                    copies, _ = ledger.ask("WAITAOF 1 0 0", "ECHO kvs-dot:synced")
                    self.assertEqual(copies[0], (":", 1))
                for _ in range(40):
                    self.assertTrue(ledger.write())
                    self.answered_at[ledger.acknowledged] = time.monotonic()
                    time.sleep(WINDOW_MS / 1000 / 10)
        node.kill()
        node.settings = plain

    def test_only_the_last_window_is_lost(self) -> None:
        """Whole transactions are left, without a gap, and all that was confirmed."""
        [node], chance, disk = self.nodes, random.Random(1), Disk(self.root)
        events, at = list(read_events(self.log)), self.answered_at
        first = [event.said for event in events].index("synced")
        moments = set(chance.sample(range(first, len(events)), EARLY_CUTS))
        answered = synced = losses = 0
        confirmed: set[str] = set()
        for number, event in enumerate(events):
            disk.play(event)
            if (said := event.said.strip()).isdigit():
                answered = int(said)
            elif said == "synced" or said in self.http_keys:
                synced = answered
                confirmed |= {key for dot, key in self.http_keys.items() if dot == said}
                moments.add(number)
            for luck in (None, chance) if number in moments else ():
                shutil.rmtree(self.root)
                disk.cut(self.root, luck)
                left = self.ledger.count(keys := read_keys(node.data, node.name))
                self.assertGreaterEqual(left, synced)
                self.assertLessEqual(confirmed, keys)
                losses += left < answered
                if left + 1 < answered:
                    # The node has run the first lost transaction before this span, and
                    # the last one after it.  So a busy machine cannot stretch it.
                    self.assertLess(at[answered - 1] - at[left + 1], WINDOW_MS / 1000)
        self.assertGreater(losses, 0, "no cut was before a commit")
        shutil.rmtree(self.root)
        disk.cut(self.root, chance)
        start_all([node])
        self.ledger.acknowledged = synced
        with self.ledger.connected():
            self.ledger.check()
