"""Real nodes with default settings survive large values in a cgroup of 256 MiB."""

from __future__ import annotations

import socket
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPException

from tests.process.asking import scrape, status
from tests.process.cgroups import Cgroup
from tests.process.harness import MIB, free_names, start_all, wait_serving, wait_until
from twisted_kvs.simulation.world.redis_client import encode_command

from .case import WorstCase
from .large_values import LARGEST, address_of, have_same_writes, outcome, redis, send

MEMORY_BYTES = 256 * MIB
SIZES = MIB, 4 * MIB, 8 * MIB, 16 * MIB
CLIENTS = 40
KEYS = [f"many:{number}" for number in range(100)]


def http(name: str, method: str, key: str, body: bytes | None = None) -> int:
    """Return the status of a request for a key; 503 if a refusal cuts it off."""
    headers = {"Content-Type": "application/octet-stream"} if body else {}
    with closing(HTTPConnection(name, timeout=60)) as connection:
        try:
            connection.request(method, f"/v1/raw/{key}", body, headers)
            (response := connection.getresponse()).read()
        except (ConnectionError, HTTPException):
            return 503
        return response.status


def at_once(client: Callable[[int], object], rounds: int = 2) -> Counter[object]:
    """Run many clients, and count their outcomes."""
    with ThreadPoolExecutor(CLIENTS) as pool:
        return Counter(pool.map(client, [*range(CLIENTS)] * rounds))


class AloneTests(WorstCase):
    """One node answers or refuses, and is never killed."""

    timeout = 600
    node_count = 1

    def setUp(self) -> None:
        super().setUp()
        self.names = free_names(self.node_count)
        self.cgroups = [Cgroup.for_test(self, MEMORY_BYTES) for _ in self.names]
        for name, cgroup in zip(self.names, self.cgroups, strict=True):
            host, port = address_of(name)
            self.node(
                name,
                place=cgroup.place,
                K=str(self.node_count),
                VIEW=",".join(self.names),
                KVS_REDIS_LISTEN=f"tcp:{port}:interface={host}",
            )
        start_all(self.nodes)
        for name in self.names:
            wait_serving(name)
        self.primary = wait_until("one primary", self.agreed_primary)
        self.name = max(self.names, key=lambda name: name != self.primary)
        """The node of the clients; in a cluster, it forwards to the primary."""
        self.addCleanup(self.check_survival)

    def agreed_primary(self) -> str | None:
        first, *others = {status(name)["primary"] for name in self.names}
        return None if others else str(first or "")

    def check_survival(self) -> None:
        self.assertEqual([one.kills for one in self.cgroups], [0] * self.node_count)
        self.store("last", 16 * MIB)
        self.wait_for_replicas()
        for name in self.names:
            wait_until(
                "the largest value is read",
                lambda name=name: redis(name, "GET", "last") == LARGEST,  # type: ignore[misc] # binds the name
            )

    def store(self, key: str, size: int, name: str = "") -> None:
        command = "SET", key, LARGEST[:size]
        wait_until("a SET", lambda: outcome(name or self.name, *command) == 200)

    def wait_for_replicas(self) -> None:
        wait_until("all replicas have the values", lambda: have_same_writes(self.names))

    def assert_served(self, outcomes: Counter[object]) -> None:
        self.assertLessEqual(set(outcomes), {200, 201, 503, 504}, outcomes)
        self.assertGreater(outcomes[200] + outcomes[201], 0, outcomes)

    def test_memory_is_found(self) -> None:
        self.assertIn(f"memory: {MEMORY_BYTES // MIB} MiB", self.nodes[0].log_text)
        self.assertIn("kvs_memory_limit_bytes", scrape(self.name))

    def test_many_writers(self) -> None:
        """All nodes get writes; the last values are tiny between nodes."""
        values = [*[LARGEST[:size] for size in SIZES], b"x" * len(LARGEST)]

        def write(number: int) -> object:
            name, key = self.names[number // 2 % self.node_count], f"k{number % 5}"
            if number % 2:
                return http(name, "PUT", key, value)
            return outcome(name, "SET", key, value)

        for value in values:  # noqa: B007 - ``write`` uses it
            self.assert_served(at_once(write))

    def test_many_readers_and_writers(self) -> None:
        def use(number: int) -> object:
            key = f"k{number % 3}"
            if number % 5 == 0:
                return outcome(self.name, "SET", key, value)
            if number % 2:
                return http(self.name, "GET", key)
            return outcome(self.name, "GET", key)

        for size in SIZES:
            value = LARGEST[:size]
            for number in range(3):
                self.store(f"k{number}", size)
            self.assert_served(at_once(use, rounds=3))

    def test_slow_readers(self) -> None:
        """Clients send pipelines of reads, and take no replies."""
        for size in SIZES:
            self.store("k", size)
            for command in ("GET", "k"), ("MGET", "k"), ("GETEX", "k", "PERSIST"):
                with ExitStack() as lines:
                    for _ in range(CLIENTS):
                        line = socket.create_connection(address_of(self.name))
                        lines.enter_context(line).sendall(encode_command(*command) * 2)
                    time.sleep(1)

    def test_large_commands(self) -> None:
        """What cannot fit is refused, and the error names the limit."""
        value = LARGEST[:MIB]
        for key in KEYS:
            self.store(key, MIB)
        self.assertIn("MiB of memory", redis(self.name, "MGET", *KEYS))
        self.assertEqual(outcome(self.name, "MGET", *KEYS[:16]), 200)
        outcomes = at_once(lambda _: outcome(self.name, "MGET", *KEYS[:16]))
        self.assert_served(outcomes)
        pairs = [word for key in KEYS for word in (key, value)]
        self.assertIn("the limit is", redis(self.name, "MSET", *pairs))
        self.assertEqual(redis(self.name, "MSET", *pairs[:62]), b"OK")
        sets = [("SET", key, value) for key in KEYS]
        self.assertIn("EXECABORT", send(self.name, ["MULTI"], *sets, ["EXEC"])[-1])
        replies = send(self.name, ["MULTI"], *sets[:31], ["EXEC"])
        self.assertEqual(replies[-1], [("+", b"OK")] * 31)

    def test_scripts(self) -> None:
        """Scripts that take too much fail, also several at once."""
        for script in (
            "local t = {} for n = 1, 1e4 do t[n] = ('x'):rep(2^20) .. n end",
            "local t = {} for n = 1, 1e8 do t[n] = {n} end",
            "for n = 1, 2e3 do redis.call('set', ARGV[1] .. n, ('x'):rep(2^20)) end",
            "for n = 1, 2e3 do redis.call('setrange', ARGV[1] .. n, 2^23, 'x') end",
        ):
            calls = [
                (self.name, name, script, 0, number)
                for number, name in enumerate(["EVAL", "EVAL", "EVAL_RO"] * 2)
                if name == "EVAL" or "redis" not in script
            ]
            with ThreadPoolExecutor(len(calls)) as pool:
                for reply in pool.map(lambda call: redis(*call), calls):
                    self.assertIn("MiB of memory", reply)


class ReplicaTests(AloneTests):
    """The same with three replicas, one of which can be away."""

    node_count = 3

    def write_much(self) -> None:
        for size in SIZES:
            for number in range(80 * MIB // size):
                self.store(f"{size}:{number}", size, self.primary)

    def test_stopped_replica_catches_up(self) -> None:
        self.named(self.name).stop()
        self.write_much()
        start_all([self.named(self.name)])
        self.write_much()

    def test_frozen_replica_catches_up(self) -> None:
        self.named(self.name).pause()
        self.write_much()
        self.named(self.name).resume()
        self.write_much()
