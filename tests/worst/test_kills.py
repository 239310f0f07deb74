"""
kill -9 again and again under load: nothing acknowledged is lost, no store is damaged.

Processes are killed at any moment, also of their start and of a delta in parts; and,
watched by ``recorder``, in the midst of a random change of a file, half of it done.
"""

from __future__ import annotations

import contextlib
import random
import shutil
import subprocess
import time
from collections import Counter
from functools import partial
from pathlib import Path

from tests.process.asking import get
from tests.process.harness import (
    NodeProcess,
    free_names,
    patiently,
    start_all,
    wait_until,
)
from tests.process.ledger import Ledger, early_settings
from tests.process.surviving import Said, check_store, last_said
from tests.process.timing import PATIENCE_S
from twisted_kvs.storage.log_records import LOG_FILE

from .case import WorstCase, end
from .recorder import Kill, recorder_variables
from .registers import Registers, number_of
from .stores import check_registers, directory_of

KILLS = 200
"""So many kills meet every kind of moment; fewer may miss one."""
NODE_KILLS = KILLS // 2
STORE_KILLS = KILLS - NODE_KILLS
KILLS_PER_STORE = 25
"""Then a new one is begun: a store grows, and all of it is read after each kill."""
START_S = 0.6
"""About how long a node takes to start."""
LOADED_S = 0.4
DELTA_S = 0.03
MISSED = 150
"""Writes, each of 4 KiB: a delta of three parts."""
RECEIVING = "receiving missing writes"
CHANGES = 300
"""A node makes about so many changes of files in half a second of this load."""
STORE_CHANGES = 3000
CHECKPOINT_CHANGES = 200
WRITERS = 3


class NodeKillTests(WorstCase):
    """Two nodes that are written to; one of them is killed, the other serves."""

    def setUp(self) -> None:
        """Prepare two nodes."""
        super().setUp()
        self.chance = random.Random(1)
        self.library = self.recorder()
        self.changes = 0
        self.seen: Counter[str] = Counter()
        names = free_names(2)
        for name in names:
            self.node(name, K="2", VIEW=",".join(names))
        self.load = Registers(names, writers=WRITERS)

    def test_kills_lose_nothing(self) -> None:
        """After each kill the store is whole and has all that its node acknowledged."""
        start_all(self.nodes)
        kinds = (
            self.kill_any_time,
            self.kill_in_a_change,
            self.kill_at_start,
            self.kill_in_a_delta,
        )
        with self.load.running():
            for turn in range(2 * NODE_KILLS):
                victim = self.nodes[turn % 2]
                if turn < NODE_KILLS:
                    kinds[turn // 2 % len(kinds)](victim)
                elif self.seen["receiving"]:
                    break
                else:
                    # The time until the first part is stored depends on the machine.
                    self.kill_in_a_delta(victim, within_s=(turn % 8) * DELTA_S)
                self.check(victim)
                start_all([victim])
        self.check_answers()
        self.assertLessEqual(set(self.load.statuses), {200, 201, 503, 504})
        writes = self.written()
        print(f"{NODE_KILLS} kills of nodes, {writes} writes: {dict(self.seen)}")
        for moment in ("a start", "a commit", "a checkpoint", "a delta", "receiving"):
            self.assertTrue(self.seen[moment], f"none in {moment}")

    def kill_any_time(self, victim: NodeProcess) -> None:
        """Kill it while it answers."""
        time.sleep(self.chance.random() * LOADED_S)
        victim.kill()

    def kill_at_start(self, victim: NodeProcess) -> None:
        """Kill it before it answers, or just afterwards."""
        victim.kill()
        victim.start()
        time.sleep(self.chance.random() * START_S)
        self.seen["a start"] += 1
        victim.kill()

    def kill_in_a_change(self, victim: NodeProcess) -> None:
        """Start it again so that it dies in a change of a file, half of it done."""
        victim.kill()
        settings = dict(victim.settings)
        self.changes += 1
        kill = draw_kill(self.chance, self.directory, self.changes, most=CHANGES)
        store = directory_of(self.directory, victim.name)
        victim.settings |= recorder_variables(self.library, store, kill=kill)
        victim.start()
        victim.ended()
        victim.settings = settings
        self.seen[kill.moment()] += 1

    def kill_in_a_delta(self, victim: NodeProcess, within_s: float = DELTA_S) -> None:
        """Let it miss so much that it comes in parts; kill it while it does."""
        victim.kill()
        written = self.written()
        wait_until(
            "writes to miss", lambda: self.written() > written + MISSED, PATIENCE_S
        )
        told_before = victim.log_text.count(RECEIVING)
        victim.start()
        wait_until(
            "a delta",
            lambda: victim.log_text.count(RECEIVING) > told_before,
            PATIENCE_S,
        )
        time.sleep(self.chance.random() * within_s)
        self.seen["a delta"] += 1
        victim.kill()

    def written(self) -> int:
        """Count the writes that were acknowledged."""
        return self.load.statuses.get(200, 0) + self.load.statuses.get(201, 0)

    def check(self, victim: NodeProcess) -> None:
        """Look into the store that a killed node has left."""
        least = self.load.acknowledged_by(victim.name)
        path = directory_of(self.directory, victim.name)
        self.seen[check_registers(path, victim.name, least) or "at rest"] += 1

    def check_answers(self) -> None:
        """In the end both nodes show everything that was acknowledged by either."""
        tried, least = self.load.tried(), self.load.acknowledged()

        def shows_all(name: str) -> bool:
            values = {key: patiently(get, name, key).fields["value"] for key in least}
            return all(least[k] <= number_of(k, values[k]) <= tried[k] for k in least)

        for node in self.nodes:
            wait_until(f"{node.name} has all writes", partial(shows_all, node.name))


class EarlyKillTests(WorstCase):
    """A node that answers a Redis client from its log (R55)."""

    def test_kills_lose_nothing(self) -> None:
        """
        No early answer is lost if the node is killed after a reply, within a record, or
        within a commit.
        """
        [name], chance, library = free_names(1), random.Random(3), self.recorder()
        node = self.node(name, K="1", VIEW=name, **early_settings(name, 50))
        ledger, plain = Ledger(name), node.settings
        for turn in range(KILLS // 20):
            start_all([node])
            with ledger.connected():
                ledger.check()
                ledger.write_early(chance.randint(1, 30))
                node.kill()
            file = "kvs.sqlite-wal" if turn % 2 else LOG_FILE
            kill = Kill(chance.randint(1, CHANGES), self.directory / str(turn), file)
            node.settings = plain | recorder_variables(library, node.data, kill=kill)
            node.start()
            wait_until("it dies", partial(write_until, kill, ledger), PATIENCE_S)
            node.ended()
            node.settings = plain
        # The log counts also without the setting.
        del node.settings["KVS_REDIS_COMMIT_MS"]
        start_all([node])
        with ledger.connected():
            ledger.check()


def write_until(kill: Kill, ledger: Ledger) -> bool:
    """Write some transactions if the node listens; return whether it has died."""
    with contextlib.suppress(ConnectionError), ledger.connected():
        for _ in range(CHANGES):
            ledger.write()
    return kill.told.exists()


class StoreKillTests(WorstCase):
    """A store that commits, stages and folds without end."""

    def setUp(self) -> None:
        """Prepare a directory and a random generator."""
        super().setUp()
        self.path = self.directory / "store"
        self.chance = random.Random(2)
        self.library = self.recorder()
        self.seen: Counter[str] = Counter()

    def test_kills_lose_nothing(self) -> None:
        """After each kill all that was acknowledged is there, and no half delta."""
        said: dict[int, Said] = {}
        for turn in range(1, STORE_KILLS + 1):
            if len(said) == KILLS_PER_STORE:
                shutil.rmtree(self.path)
                said.clear()
            lines = self.killed(turn) if turn % 2 else self.killed_in_a_change(turn)
            said[turn] = last_said(lines)
            if lines:
                self.seen[lines[-1].split()[0]] += 1
            check_store(self.path, said)
        print(f"{STORE_KILLS} kills of a store, {dict(self.seen)}")
        for moment in ("part", "fold", "a commit", "a checkpoint"):
            self.assertGreater(self.seen[moment], 0, f"no kill was after {moment}")
        # Each of these is over soon.
        rare = sum(self.seen[x] for x in ("valid", "forgot", "sealed", "rested"))
        self.assertGreater(rare, 0, "no kill was in the midst of compaction")

    def killed(self, turn: int) -> list[str]:
        """Let it store for a while; return its output."""
        process = self.storing(self.path, turn, {})
        assert process.stdout is not None
        lines = self.chance.randint(1, 100)
        said = [process.stdout.readline() for _ in range(lines)]
        return said + told(process)

    def killed_in_a_change(self, turn: int) -> list[str]:
        """Kill it halfway through a change of a file; return its output."""
        kill = draw_kill(self.chance, self.directory, turn // 2, most=STORE_CHANGES)
        watched = recorder_variables(self.library, self.path, kill=kill)
        process = self.storing(self.path, turn, watched)
        assert process.stdout is not None
        said = process.stdout.readlines()
        self.seen[kill.moment()] += 1
        return said + told(process)


def draw_kill(
    chance: random.Random, directory: Path, number: int, *, most: int
) -> Kill:
    """
    Draw the change of a file to die in; every third one is of a checkpoint.

    :param most: the last change that may be drawn; early ones are more likely.
    """
    told_in = directory / f"killed {number}"
    if number % 3 == 0:
        return Kill(chance.randint(1, CHECKPOINT_CHANGES), told_in, "/kvs.sqlite")
    return Kill(int(most ** chance.random()), told_in)


def told(process: subprocess.Popen[str]) -> list[str]:
    """Kill a process and return its output."""
    process.kill()
    assert process.stdout is not None
    said = process.stdout.readlines()
    end(process)
    return [line for line in said if line.endswith("\n")]
