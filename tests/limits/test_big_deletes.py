"""Real nodes remove more long values at once than their memory could hold (R64)."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event

from tests.process.harness import (
    NodeProcess,
    free_names,
    start_all,
    wait_serving,
    wait_until,
)
from tests.process.ledger import Ledger, early_settings
from tests.worst.case import WorstCase
from tests.worst.large_values import file_bytes, have_same_writes

KEYS = [f"file:{number}" for number in range(300)]
VALUE = os.urandom(2**20 - 100).hex()
MEMORY_BYTES_MAX = 400 * 2**20
ERASED_S = 60 + len(KEYS)


class AloneTests(WorstCase):
    """One node has the values, and another client writes all the time."""

    timeout = 10 * ERASED_S
    node_count = 1

    def setUp(self) -> None:
        super().setUp()
        self.names = free_names(self.node_count)
        for at, name in enumerate(self.names):
            self.node(
                name,
                K=str(self.node_count),
                VIEW=",".join(self.names),
                KVS_DATA_DIR=str(self.directory / f"store{at}"),
                KVS_VALUE_BYTES_MAX=str(2 * len(VALUE)),
                **early_settings(name, window_ms=0),
            )
        start_all(self.nodes)
        for name in self.names:
            wait_serving(name)
        self.client = Ledger(self.names[0])
        self.enterContext(self.client.connected())

    def store_values(self, options: str = "") -> None:
        for key in KEYS:
            self.assertEqual(self.client.ask(f"SET {key} {VALUE} {options}"), [b"OK"])
        wait_until("all replicas have the values", lambda: have_same_writes(self.names))

    @contextmanager
    def other_client(self, name: str, command: str) -> Iterator[None]:
        """Check that a client which repeats a command is never held up."""
        waits_s, is_over = list[float](), Event()

        def repeat() -> None:
            with (client := Ledger(name)).connected():
                while not is_over.wait(0.01):
                    began = time.monotonic()
                    self.assertIn(client.ask(command), ([b"OK"], [b"PONG"]))
                    waits_s.append(time.monotonic() - began)

        with ThreadPoolExecutor() as pool:
            repeating = pool.submit(repeat)
            try:
                yield
            finally:
                is_over.set()
            repeating.result()
        self.assert_in_time(waits_s)

    def wait_until_erased(self, node: NodeProcess) -> None:
        little = len(KEYS) * len(VALUE) // 5
        wait_until("the values are erased", lambda: file_bytes(node) < little, ERASED_S)
        peak = re.search(
            r"VmHWM:\s*(\d+)", Path(f"/proc/{node.pid}/status").read_text()
        )
        self.assertLess(int(peak[1] if peak else "") * 1024, MEMORY_BYTES_MAX)

    def check(self, remove: Callable[[], object]) -> None:
        first, *others = self.nodes
        for node in others:
            node.stop()
        with self.other_client(first.name, "SET other 1"):
            remove()
            self.wait_until_erased(first)
            for node in others:
                start_all([node])
                with self.other_client(node.name, "PING"):
                    self.wait_until_erased(node)

    def send(self, *commands: str) -> None:
        self.store_values()
        self.check(lambda: self.client.ask(*commands))

    def test_pipeline_of_deletes(self) -> None:
        """Each command is a small commit."""
        self.send(*[f"DEL {key}" for key in KEYS])

    def test_overwrite(self) -> None:
        """One atomic command replaces all values by short ones."""
        self.send("MSET " + " ".join([f"{key} 1" for key in KEYS]))

    def test_flush(self) -> None:
        """The other client's key is among those that are deleted."""
        self.send("FLUSHDB")

    def test_expiry(self) -> None:
        """All values expire in the same second."""
        at = int(time.time()) + 5 + len(KEYS) // 10
        self.store_values(f"EXAT {at}")
        self.check(lambda: time.sleep(max(0, at - time.time())))


class AwayTests(AloneTests):
    """A second replica is away meanwhile, and then gets all deletes at once."""

    node_count = 2
