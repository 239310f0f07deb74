"""Real clients with no option set, whose host reaches both sides of a partition."""

from __future__ import annotations

import contextlib
import subprocess
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from itertools import count
from socket import create_connection
from typing import Any

from tests.process.asking import ask
from tests.process.balancing import HAPROXY
from tests.process.harness import wait_until
from twisted_kvs.cli.admin.haproxy import TLS_CHECKS, haproxy_config
from twisted_kvs.client import Client
from twisted_kvs.core.causality import Name
from twisted_kvs.simulation.world.redis_client import encode_command

from .host_case import HostCase
from .network import DIES_WITH_US, Host

BALANCER = "127.0.0.1", 6378
MOVED_S = 8.0
"""Time to notice a partition, and to close the connections of the fallback side."""
Write = Callable[[str], object]


class SidesCase(HostCase):
    """Three replicas and a balancer; the test runs on the host of the clients."""

    size = 3

    def setUp(self) -> None:
        if HAPROXY is None:
            self.skipTest("needs haproxy")
        super().setUp()
        self.enterContext(self.network.clients.namespace.inside())
        config = haproxy_config({Name(name): 6379 for name in self.names}).decode()
        path = self.directory / "haproxy.cfg"
        path.write_text(config.replace(TLS_CHECKS, ""))
        command = *DIES_WITH_US, str(HAPROXY), "-db", "-f", str(path)
        balancer = subprocess.Popen(command, stderr=subprocess.DEVNULL)
        self.addCleanup(balancer.wait)
        self.addCleanup(balancer.kill)
        self.threads = ThreadPoolExecutor()
        self.addCleanup(self.threads.shutdown, wait=False)
        self.primary = wait_until("the balancer finds the primary", self.find_primary)
        self.others = [host for host in self.hosts if host is not self.primary]

    def _prepare(self, host: Host) -> None:
        self.secured = {"KVS_REDIS_LISTEN": "6379"}
        super()._prepare(host)

    def find_primary(self) -> Host | None:
        """Return the primary, if all new connections reach it."""
        import redis

        reached = set()
        with contextlib.suppress(redis.RedisError):
            for _ in range(6):
                with self.balanced() as client:
                    reached.add(client.client_info()["laddr"].split(":")[0])
        host = next((one for one in self.hosts if {one.address} == reached), None)
        # Before its first checks, the balancer sends all clients to the first node.
        is_primary = host and ask(host.name, "GET", "/health/primary").status == 200
        return host if is_primary else None

    def balanced(self) -> Any:
        import redis

        client = redis.Redis.from_url("redis://{}:{}".format(*BALANCER))
        self.addCleanup(client.close)
        return client


class PartitionTests(SidesCase):
    """The primary loses both of its peers, and comes first in each client's list."""

    def clients(self, hosts: Sequence[Host]) -> dict[str, Callable[[], Write]]:
        """Return for each way of failover a function that makes a new client."""
        from redis.cluster import ClusterNode, RedisCluster
        from redis.sentinel import Sentinel

        def setter(client: Any) -> Write:
            self.addCleanup(client.close)
            return lambda key: client.set(key, "x")

        def python() -> Write:
            client = Client([host.name for host in hosts])
            self.addCleanup(client.close)
            return lambda key: client.put(key, "x")

        addresses = [(host.address, 6379) for host in hosts]
        return {
            "balancer": lambda: setter(self.balanced()),
            "sentinel": lambda: setter(Sentinel(addresses).master_for("kvs")),
            "cluster": lambda: setter(
                RedisCluster(startup_nodes=[ClusterNode(*one) for one in addresses])
            ),
            "python": python,
        }

    def has(self, host: Host, key: str) -> bool:
        return host.within.get(key).status == 200

    def test_both_sides(self) -> None:
        """Old and new clients write only at the majority, and get no error."""
        self.check_both_sides("balancer", "sentinel", "python")

    def test_both_sides_of_a_redis_cluster(self) -> None:
        """Apart from the others, since a command fails to make this client move."""
        self.check_both_sides("cluster")

    def test_a_firewall_that_rejects(self) -> None:
        """The other nodes seem to have closed their ports."""
        self.check_both_sides("balancer", "sentinel", rejects=True)

    def check_both_sides(self, *ways: str, rejects: bool = False) -> None:
        every = self.clients([self.primary, *self.others])
        makers = {way: every[way] for way in ways}
        old = {way: make() for way, make in makers.items()}
        for way, write in old.items():
            write(way)
        if rejects:
            self.primary.reject(self.others)
            for other in self.others:
                other.reject([self.primary])
        else:
            self.network.cut([self.primary], self.others)
        time.sleep(MOVED_S)
        wrong = set()
        for way, make in makers.items():
            for number in range(4):
                for age, write in ("old", old[way]), ("new", make()):
                    write(key := f"{age}-{way}-{number}")
                    if self.has(self.primary, key):
                        wrong.add(f"{age} {way}")
        self.assertEqual(wrong, set())

    def test_only_the_minority(self) -> None:
        """Clients that are cut off with the node are served, and stay connected."""
        makers = self.clients([self.primary, *self.others])
        old = {way: make() for way, make in makers.items()}
        for way, write in old.items():
            write(way)
        self.network.cut([self.primary, self.network.clients], self.others)
        time.sleep(MOVED_S)

        def is_served(way: str) -> bool:
            with contextlib.suppress(Exception):
                old[way](f"served-{way}")
            return self.has(self.primary, f"served-{way}")

        waits = [
            self.threads.submit(wait_until, way, partial(is_served, way), 200)
            for way in old
        ]
        for wait in waits:
            wait.result()
        client = self.balanced()
        number, until = client.client_id(), time.monotonic() + MOVED_S
        for turn in count():
            for way, make in makers.items():
                old[way](f"old-{way}-{turn}")
                if turn == 0:
                    make()(f"new-{way}")
            if time.monotonic() > until:
                break
            time.sleep(0.5)
        self.assertEqual(client.client_id(), number)


class SilenceTests(SidesCase):
    """The balancer tells a machine that is gone from a node that is slow."""

    def send(self, *commands: bytes, replies: int = 1) -> Future[bytes]:
        """Send on a new connection; return the last line, empty after a close."""
        line = self.enterContext(create_connection(BALANCER))

        def talk() -> bytes:
            with contextlib.suppress(ConnectionError), line.makefile("rb") as answers:
                line.sendall(b"".join(commands))
                return [answers.readline() for _ in range(replies)][-1]
            return b""

        return self.threads.submit(talk)

    def test_unplugged(self) -> None:
        """A command, and a pop that has been waiting, fail within 15 s."""
        line = self.enterContext(create_connection(BALANCER, 15))
        pop = self.send(encode_command("BLPOP", "jobs", 0))
        wait_until("it blocks", lambda: self.balanced().info()["blocked_clients"])
        self.network.disconnect(self.primary)
        until = time.monotonic() + 15
        line.sendall(encode_command("INCR", "n"))
        with contextlib.suppress(ConnectionError):
            self.assertEqual(line.recv(100), b"")
        self.assertEqual(pop.result(until - time.monotonic()), b"")
        self.assertEqual(self.balanced().incr("m"), 1)

    def test_slow_node(self) -> None:
        """Waits of 20 s end well, also with more input than the sockets can hold."""
        pop = self.send(encode_command("BLPOP", "jobs", 0))
        subscriber = self.balanced().pubsub()
        subscriber.subscribe("news")
        subscriber.get_message(timeout=5)
        sets = [encode_command("SET", "key", "x" * 100_000)] * 400
        wait = encode_command("WAIT", 9, 20_000)
        # The first SETs let the kernel enlarge its buffers.
        pipeline = self.send(*sets, wait, *sets, replies=801)
        self.assertEqual(pipeline.result(90), b"+OK\r\n")
        self.assertEqual(self.balanced().publish("news", "x"), 1)
        self.balanced().rpush("jobs", "job")
        self.assertEqual(pop.result(5), b"*2\r\n")

    def test_frozen_node(self) -> None:
        """A command waits for 20 s, since the node's kernel still answers."""
        line = self.enterContext(create_connection(BALANCER, 20))
        line.sendall(encode_command("PING"))
        line.recv(100)
        process = self.process(self.primary)
        process.pause()
        self.addCleanup(process.resume)
        line.sendall(encode_command("INCR", "n"))
        self.assertRaises(TimeoutError, line.recv, 100)
