"""
Real nodes in a cgroup work on a store that is many times their memory (R64).

No node is killed, and no client waits for a second of a node's CPU time.  Each step
prints its time and the node's peak memory; ``docs/operations/deployment.md`` has those
of ``ManyKeysTests``.
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from itertools import islice
from pathlib import Path
from threading import Event
from typing import Any

from tests.process.asking import status
from tests.process.cgroups import Cgroup
from tests.process.commands import CommandCase
from tests.process.harness import (
    MIB,
    NodeProcess,
    free_names,
    start_all,
    wait_serving,
    wait_until,
)
from tests.process.oracle_case import Line
from tests.process.slow_lines import SlowLine

from .case import WorstCase
from .large_values import (
    LARGEST,
    address_of,
    file_bytes,
    have_same_writes,
    outcome,
    redis,
    send,
)

STORE_BYTES = 500 * 10**6
SMALL_KEYS = 1_500_000
PATIENCE_S = 3600
WAIT_CPU_S_MAX = 1.0


def large_writes(size: int) -> Iterator[tuple[Any, ...]]:
    """Yield writes of so many bytes: strings, hashes and lists, of up to 16 MiB."""
    for at in range(size // (36 * MIB) + 1):
        yield "SET", f"large:{at}:largest", LARGEST
        yield "SET", f"large:{at}:text", LARGEST[: 2 * MIB].hex()
        yield "HSET", f"large:{at}:field", "a", LARGEST[: 4 * MIB - 1]
        yield "RPUSH", f"large:{at}:list", *[LARGEST[:MIB]] * 4
        for number in range(8):
            yield "SET", f"large:{at}:{number}", LARGEST[:MIB]


def loop_cpu_s(node: NodeProcess) -> float:
    """Return the CPU time of a node's event loop."""
    line = Path(f"/proc/{node.pid}/task/{node.pid}/stat").read_text()
    user, system = line.rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def host_and_port(name: str) -> tuple[str, int]:
    """Return the address of a node's HTTP port."""
    host, port = name.split(":")
    return host, int(port)


class LargeStoreCase(WorstCase, CommandCase):
    """Nodes with default settings, each in a cgroup of its own."""

    timeout = 4 * PATIENCE_S
    memory_bytes = 256 * MIB

    def setUp(self) -> None:
        super().setUp()
        self.cgroups = list[Cgroup]()

    def prepare(self, name: str, at: str | None = None, **settings: str) -> NodeProcess:
        host, port = address_of(name)
        cgroup = Cgroup.for_test(self, self.memory_bytes)
        node = self.node(
            name,
            at=at,
            place=cgroup.place,
            KVS_REDIS_LISTEN=f"tcp:{port}:interface={host}",
            KVS_DATA_DIR=str(self.directory / f"store{len(self.nodes)}"),
            **settings,
        )
        self.cgroups.append(cgroup)
        return node

    def start_alone(self, **settings: str) -> None:
        (self.name,) = free_names(1)
        start_all([self.prepare(self.name, **settings)])
        wait_serving(self.name)
        self.environ = {"KVS_NODE": self.name}

    @contextmanager
    def step(self, what: str) -> Iterator[None]:
        """Check all nodes during some work, and print its figures."""
        is_over, began = Event(), time.monotonic()

        def longest_wait_s(node: NodeProcess) -> float:
            longest = 0.0
            with closing(Line(address_of(node.name))) as line:
                while not is_over.wait(0.02):
                    before = loop_cpu_s(node)
                    line.ask([[b"PING"]])
                    longest = max(longest, loop_cpu_s(node) - before)
            return longest

        for cgroup in self.cgroups:
            cgroup.peak_bytes = 0
        with ThreadPoolExecutor() as pool:
            waits = pool.map(longest_wait_s, self.nodes)
            try:
                yield
            finally:
                is_over.set()
                self.assertFalse([c for c in self.cgroups if c.kills], what)
        wait_s, peak = max(waits), max([c.peak_bytes for c in self.cgroups])
        figures = f"{time.monotonic() - began:.0f} s, {peak // MIB} MiB"
        sys.stdout.write(f"\n{what}: {figures}, longest wait {wait_s:.2f} s")
        sys.stdout.flush()
        self.assertLess(wait_s, WAIT_CPU_S_MAX, what)

    def write(self, commands: Iterable[Sequence[Any]]) -> list[str]:
        """Send each command until it is not refused; return their keys."""
        keys = []
        for command in commands:
            wait_until(
                f"{command[0]} {command[1]}",
                lambda command=command: outcome(self.name, *command) == 200,  # type: ignore[misc] # binds the command
                60,
            )
            keys.append(command[1])
        return keys

    def pipeline(self, commands: Iterable[Sequence[Any]], reply: object) -> None:
        rest = iter(commands)
        while part := list(islice(rest, 1000)):
            self.assertEqual(send(self.name, *part), [reply] * len(part))

    def count(self) -> int:
        return int(redis(self.name, "DBSIZE"))

    def wait_until_empty(self) -> None:
        """Wait until the disk space has returned."""
        wait_until(
            "the file shrinks",
            lambda: file_bytes(self.nodes[0]) < 20 * MIB + STORE_BYTES // 20,
            PATIENCE_S,
        )
        self.assertEqual(self.count(), 0)

    def export_flush_import(self) -> None:
        count = self.count()
        with self.step("export"):
            self.kvs("export", "--output", "backup")
        with self.step("FLUSHALL"), closing(Line(address_of(self.name))) as line:
            line._socket.settimeout(PATIENCE_S)
            self.assertEqual(line.ask([[b"FLUSHALL"]]), [("+", b"OK")])
        with self.step("space returns"):
            self.wait_until_empty()
        with self.step("import"):
            self.kvs("import", "backup")
        self.assertEqual(self.count(), count)

    def expire(self, keys: Sequence[str]) -> None:
        with self.step("EXPIRE of each key"):
            self.pipeline([("EXPIRE", key, 20) for key in keys], 1)
        with self.step("all have expired, and space has returned"):
            self.wait_until_empty()


class LargeValuesTests(LargeStoreCase):
    """2 GB of large values in 256 MiB."""

    def fill(self, size: int = STORE_BYTES) -> list[str]:
        with self.step("writing"):
            return self.write(large_writes(size))

    def test_backup_and_expiry(self) -> None:
        self.start_alone()
        keys = self.fill()
        self.export_flush_import()
        self.assertEqual(redis(self.name, "GET", keys[0]), LARGEST)
        with self.step("import over the same keys"):
            self.kvs("import", "--overwrite", "backup")
        self.expire(keys)

    def test_rename_and_copy(self) -> None:
        self.start_alone()
        keys = self.fill()
        with self.step("RENAME"):
            self.pipeline([("RENAME", key, f"new:{key}") for key in keys], b"OK")
        with self.step("COPY"):
            self.pipeline([("COPY", f"new:{key}", key) for key in keys], 1)
        with self.step("COPY in one transaction"):
            copies = [("COPY", f"new:{key}", key, "REPLACE") for key in keys]
            refusal = send(self.name, ["MULTI"], *copies, ["EXEC"])[-1]
            self.assertIn("MiB of memory", refusal)
        self.assertEqual(redis(self.name, "GET", keys[0]), LARGEST)
        with self.step("DEL"):
            self.assertEqual(redis(self.name, "DEL", *keys), len(keys))
        with self.step("a batch that deletes"):
            for at in range(0, len(keys), 500):
                part = keys[at : at + 500]
                writes = [{"key": f"new:{key}", "deleted": True} for key in part]
                self.post("/v1/batch", json.dumps({"writes": writes}))
            self.wait_until_empty()

    def post(self, path: str, body: str) -> None:
        """Send a request; once more if its commit has waited too long for the disk."""
        headers = {"Content-Type": "application/json"}
        for _ in range(2):
            with closing(HTTPConnection(self.name, timeout=PATIENCE_S)) as connection:
                connection.request("POST", path, body, headers)
                answer = (response := connection.getresponse()).read()
            if response.status != 504:
                break
        self.assertEqual(response.status, 200, answer)

    def test_eviction(self) -> None:
        """The cap is lowered to a tenth, and clients go on writing."""
        self.start_alone()
        keys, (node,) = self.fill(), self.nodes
        node.stop()
        node.settings["KVS_DATA_BYTES_MAX"] = str(16 * MIB + STORE_BYTES // 10)
        node.settings["KVS_EVICTION_POLICY"] = "allkeys-lru"
        start_all([node])
        with self.step("eviction"):
            wait_until("evicted", lambda: self.count() < len(keys) // 3, PATIENCE_S)
            self.write(large_writes(STORE_BYTES // 4))

    def test_slow_line(self) -> None:
        """A replica falls behind on a line of 16 Mbit/s, and then catches up."""
        *names, first_at, second_at = free_names(4)
        lines = []
        for name, at in zip(names, (first_at, second_at), strict=True):
            lines.append(SlowLine(host_and_port(name), host_and_port(at)))
            self.addCleanup(lines[-1].close)
            self.prepare(name, at, K="2", VIEW=",".join(names), KVS_LISTEN=at)
        start_all(self.nodes)
        wait_serving(first_at)
        self.name = wait_until("a primary", lambda: status(first_at)["primary"])
        (other,) = [node for node in self.nodes if node.name != self.name]
        other.stop()
        self.nodes.remove(other)
        self.fill()
        self.nodes.append(other)
        for line in lines:
            line.bytes_per_s = 10**6
        start_all([other])
        with self.step("writing on a slow line"):
            self.write(large_writes(STORE_BYTES // 20))
            time.sleep(30)

        for line in lines:
            line.bytes_per_s = None
        with self.step("catching up"):
            both = first_at, second_at
            wait_until("equal replicas", lambda: have_same_writes(both), PATIENCE_S)


class ManyKeysTests(LargeStoreCase):
    """3 GB with 1.5 million keys, under the limit of the chart."""

    memory_bytes = 1024 * MIB

    def test_backup_and_expiry(self) -> None:
        self.start_alone()
        small = [f"small:{number}" for number in range(SMALL_KEYS)]
        with self.step("writing"):
            self.pipeline([("SET", key, key.ljust(400)) for key in small], b"OK")
            large = self.write(large_writes(STORE_BYTES * 6 // 5))
        self.export_flush_import()
        self.expire([*small, *large])
