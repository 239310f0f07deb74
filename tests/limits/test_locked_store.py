"""Another program that locks the database of a node, as backup tools and shells do."""

from __future__ import annotations

import sqlite3
import threading
import time

from tests.process import harness
from tests.process.asking import get, put, status

LOCKED_S = 8.0


class LockedStoreTests(harness.ProcessCase):
    """The node goes on, and its clients wait no longer than usual."""

    def lock(self, node: harness.NodeProcess, *, alone: bool = False) -> None:
        """
        Lock the database of a node for some seconds.

        :param alone: whether others cannot read it either; only while the node rests.
        """
        database = node.data / "kvs.sqlite"
        other = sqlite3.connect(database, isolation_level=None, check_same_thread=False)
        if alone:
            other.execute("PRAGMA locking_mode = EXCLUSIVE")
        other.execute("BEGIN EXCLUSIVE")
        other.execute("CREATE TABLE other (name)")
        release = threading.Timer(LOCKED_S, other.close)
        release.start()
        self.addCleanup(release.join)

    def test_while_it_runs(self) -> None:
        """Writes go to another replica; without one the error gives the reason."""
        names = harness.free_names(2)
        self.cluster(names, 2)
        locked, other = self.nodes
        self.assertEqual(put(locked.name, "a", "1").status, 201)
        self.lock(locked)
        began = time.monotonic()
        number = 0
        while time.monotonic() < began + LOCKED_S / 2:
            number += 1
            answer = put(locked.name, f"k{number}", "1")
            self.assertEqual(answer.status, 201, answer)
            self.assert_in_time([answer.seconds])
            self.assertEqual(get(locked.name, "a").status, 200)
        self.assertFalse(status(locked.name)["disk_full"])
        other.kill()
        refused = put(locked.name, "b", "1")
        self.assertEqual(refused.status, 507, refused)
        self.assertIn("another program has locked", refused.fields["msg"])
        harness.wait_until(
            "it takes writes", lambda: put(locked.name, "b", "1").status == 201
        )
        self.assertIn("locked by another program", locked.log_text)

    def test_at_the_start(self) -> None:
        """The node waits for the other program."""
        [name] = harness.free_names(1)
        node = self.node(name)
        harness.start_all([node])
        self.assertEqual(put(name, "a", "1").status, 201)
        node.stop()
        self.lock(node, alone=True)
        harness.start_all([node])
        self.assertEqual(get(name, "a").status, 200)
