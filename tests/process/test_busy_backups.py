"""Backups of real nodes under load: each is the store at one moment."""

from __future__ import annotations

import contextlib
import json
import os
import random
import socket
import stat
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from threading import Event, Thread
from typing import Any

from twisted_kvs.client import Client, KVSError, backup

from .asking import ask
from .commands import CommandCase
from .harness import (
    MIB,
    START_S,
    NodeProcess,
    clean_environment,
    free_names,
    start_all,
    wait_serving,
    wait_until,
)

# With two groups, these slots are in different ones.
TAGS = "{a}", "{b}"
JOBS = [f"job {n:04} ".ljust(100, ".") for n in range(4000)]
ACCOUNTS, AMOUNT = 11_000, 100
"""More fields than one line of a backup has."""
_Command = tuple[Any, ...]


def values_in(lines: bytes) -> dict[str, list[Any]]:
    """Return the elements, or the contents of the fields, of each key of a backup."""
    values = defaultdict[str, list[Any]](list)
    for line in map(json.loads, lines.splitlines()):
        if line["type"] == "key" and "kind" in line:
            value = line["value"]
            if not line.get("offset"):
                values[line["key"]].clear()
            values[line["key"]] += value.values() if line["kind"] == "hash" else value
    return values


def move_job(rng: random.Random) -> list[_Command]:
    """Return the transaction of a worker."""
    source, target = rng.sample(["wait", "active"], 2)
    tag = rng.choice(TAGS)
    return [("LMOVE", tag + source, tag + target, "RIGHT", "LEFT")]


def move_amount(rng: random.Random) -> list[_Command]:
    """Return a transaction that keeps the sum of two hashes."""
    tag, amount = rng.choice(TAGS), rng.randint(-50, 50)
    return [
        ("HINCRBY", f"{tag}checking", rng.randrange(ACCOUNTS), -amount),
        ("HINCRBY", f"{tag}savings", rng.randrange(ACCOUNTS), amount),
    ]


def overwrite(rng: random.Random) -> list[_Command]:
    """Return a write of 200 kB."""
    return [("SET", f"blob {rng.randrange(10)}", rng.randbytes(100_000).hex())]


class BusyCase(CommandCase):
    """Long lists and large hashes, between which clients move jobs and amounts."""

    def start(self, nodes: int, k: int, **settings: Any) -> list[str]:
        names = free_names(nodes)
        view = ",".join(names)
        start_all([self.node(one, K=str(k), VIEW=view, **settings) for one in names])
        self.environ = {"KVS_NODE": names[0]}
        for name in names[:k]:
            wait_serving(name)
        wait_until(
            "it is ready", lambda: ask(names[0], "GET", "/v1/keys").status == 200
        )
        with Client(names[0], timeout_s=START_S) as kvs:
            for tag in TAGS:
                kvs.run(["RPUSH", f"{tag}wait", *JOBS[:2000]])
                kvs.run(["RPUSH", f"{tag}active", *JOBS[2000:]])
                for key in f"{tag}checking", f"{tag}savings":
                    for at in range(0, ACCOUNTS, 1000):
                        fields = {str(n): str(AMOUNT) for n in range(at, at + 1000)}
                        kvs.set_fields(key, fields)
        return names

    @contextlib.contextmanager
    def working(
        self, name: str, *kinds: Callable[[random.Random], list[_Command]]
    ) -> Iterator[list[None]]:
        """Run a client for each kind of transaction; the list counts transactions."""
        ended, done = Event(), list[None]()

        def work(kind: Callable[[random.Random], list[_Command]]) -> None:
            rng = random.Random()
            with Client(name) as kvs:
                while not ended.is_set():
                    with contextlib.suppress(KVSError):  # The machine may be busy.
                        kvs.run(*kind(rng))
                        done.append(None)

        threads = [Thread(target=work, args=(kind,)) for kind in kinds]
        for thread in threads:
            thread.start()
        try:
            yield done
        finally:
            ended.set()
            for thread in threads:
                thread.join()

    def assert_one_moment(self, lines: bytes) -> None:
        values = values_in(lines)
        for tag in TAGS:
            jobs = sorted(values[f"{tag}wait"] + values[f"{tag}active"])
            self.assertTrue(
                jobs == JOBS, f"{len(jobs)} jobs, {len(set(jobs))} distinct"
            )
            amounts = values[f"{tag}checking"] + values[f"{tag}savings"]
            self.assertEqual(len(amounts), 2 * ACCOUNTS)
            self.assertEqual(sum(map(int, amounts)), 2 * ACCOUNTS * AMOUNT)


class MomentTests(BusyCase):
    """Each backup has every job once, and the right sum."""

    def export_often(self, names: list[str], times: int) -> None:
        """Export at each node in turn; every other backup is incremental."""
        saved = b""
        with self.working(names[0], move_job, move_job, move_amount) as done:
            for number in range(times):
                name, before = names[number // 2 % len(names)], len(done)
                since = ("--since", str(number - 1)) if number % 2 else ()
                self.kvs("export", "--node", name, "-o", str(number), *since)
                lines = (self.directory / str(number)).read_bytes()
                saved = saved + lines if since else lines
                self.assert_one_moment(saved)
                self.assertGreater(len(done), before)

    def test_twenty_exports(self) -> None:
        """At two replicas and a proxy."""
        self.export_often(self.start(3, 2), 20)

    def test_groups_in_memory(self) -> None:
        """At a replica and a proxy with two groups, and without data directories."""
        self.export_often(self.start(2, 1, KVS_GROUPS="2", KVS_DATA_DIR=""), 4)

    def test_printed_into_a_file(self) -> None:
        """Only the owner may read the file that the shell has made."""
        self.start(1, 1)
        path = self.directory / "printed"
        with path.open("wb") as file:
            path.chmod(0o644)
            command = [sys.executable, "-m", "twisted_kvs", "export"]
            environment = clean_environment(self.environ)
            subprocess.run(command, env=environment, stdout=file, check=True)
        self.assertEqual(stat.S_IMODE(path.stat().st_mode), 0o600)
        self.assert_one_moment(path.read_bytes())


class SlowReaderTests(BusyCase):
    """A node with a cap, whose write-ahead log may have 20 MiB, under heavy writes."""

    def setUp(self) -> None:
        super().setUp()
        [self.name] = self.start(1, 1, KVS_DATA_BYTES_MAX=str(160 * MIB))
        with Client(self.name, timeout_s=START_S) as kvs:
            # More than the buffers of the sockets hold; the lists follow these keys.
            for number in range(40):
                kvs.put(f"filler {number}", "x" * (MIB - 100))

    def wal_bytes(self) -> int:
        return (self.nodes[0].data / "kvs.sqlite-wal").stat().st_size

    def test_slow_reader(self) -> None:
        """The export ends, although clients write ten times the limit of the log."""
        saved, longest = list[bytes](), 0
        with Client(self.name) as kvs, self.working(self.name, move_job, move_amount):
            pieces = backup.export(kvs)
            rng = random.Random(1)
            for number in range(1000):
                if number % 50 == 0:
                    saved.append(next(pieces))
                kvs.run(*overwrite(rng))
                longest = max(longest, self.wal_bytes())
            saved += pieces
        self.assert_one_moment(b"".join(saved))
        self.assertLess(longest, 120 * MIB)

    def test_stalled_reader(self) -> None:
        """The node drops the reader, and frees the room that its snapshot took."""
        host, port = self.name.split(":")
        with socket.create_connection((host, int(port))) as reader:
            reader.sendall(
                f"GET /v1/export HTTP/1.1\r\nHost: {self.name}\r\n\r\n".encode()
            )
            with self.working(self.name, overwrite):
                wait_until("it is copied", lambda: copies_of(self.nodes[0]), START_S)
            wait_until("it is dropped", lambda: not copies_of(self.nodes[0]), 60)
            wait_until("the log shrinks", lambda: self.wal_bytes() < 20 * MIB, 60)


def copies_of(node: NodeProcess) -> list[str]:
    """Return the copies of snapshots that a node has open."""
    paths = []
    for number in os.listdir(directory := f"/proc/{node.pid}/fd"):
        with contextlib.suppress(OSError):
            paths.append(os.readlink(f"{directory}/{number}"))
    return [path for path in paths if "kvs.export-" in path]
