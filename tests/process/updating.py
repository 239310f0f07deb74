"""A cluster under load whose nodes can be started with either release."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count, cycle
from threading import Event, Lock, Thread

from twisted_kvs.client import Client
from twisted_kvs.storage.api import STORE_FORMAT

from .asking import ask, ask_redis, get, status
from .demo import free_port
from .harness import NodeProcess, free_names, wait_serving, wait_until
from .released import ReleasedCase

WRITTEN = 20
"""Writes between two restarts, at least."""
BACKLOG = 300
"""Jobs that wait at the start, so that the list is a long one (R42).  As many items
put a collection into pages (R47)."""
COLLECTIONS = ("HSET", "hash"), ("SADD", "set"), ("ZADD", "zset")


class Sessions:
    """
    Clients that note everything that goes wrong.

    HTTP clients write and read back.  At the Redis ports, a producer pushes and counts
    jobs, and a worker pops them.  A third client adds items to large collections, and
    reads each from a stream through a consumer group.
    """

    def __init__(self, redis_ports: dict[str, int]) -> None:
        """:param redis_ports: by the name of their node."""
        self._names, self._redis_ports = list(redis_ports), redis_ports
        self.turns = {name: Lock() for name in redis_ports}
        """Redis clients avoid a node while its lock is held, as behind a balancer."""
        self.pushed = BACKLOG
        self.popped: list[int] = []
        self.added = BACKLOG
        self._ended = Event()
        self.written: dict[str, int] = {}
        self.troubles: list[str] = []

    @contextmanager
    def running(self) -> Iterator[None]:
        """Use the cluster as long as this lasts."""
        port = self._redis_ports[self._names[0]]
        ask_redis(port, "RPUSH", "jobs", *map(_job, range(BACKLOG)))
        pairs = [str(n) for n in range(BACKLOG) for _ in range(2)]
        for command, key in COLLECTIONS:
            ask_redis(port, command, key, *pairs)
        ask_redis(port, "XGROUP", "CREATE", "log", "g", "0", "MKSTREAM")
        threads = [Thread(target=self._use, args=(n,)) for n in range(3)]
        threads += [
            Thread(target=self._use_redis, args=(step,))
            for step in (self._push, self._pop, self._add)
        ]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._ended.set()
            for thread in threads:
                thread.join(10)

    def _use(self, number: int) -> None:
        with Client(self._names[number:] + self._names[:number]) as kvs:
            for n in count():
                if self._ended.wait(0.02):
                    return
                key = f"{number}/{n % 50}"
                try:
                    kvs.put(key, n)
                    self.written[key] = n
                    found = kvs.read(key)
                    if found is None or found.value != n or found.stale:
                        self.troubles.append(f"wrote {n} to {key}, read {found}")
                except Exception as error:
                    self.troubles.append(f"{key}: {error!r}")

    def _use_redis(self, step: Callable[[int], None]) -> None:
        for name in cycle(self._names):
            if self._ended.wait(0.02):
                return
            if self.turns[name].acquire(blocking=False):
                try:
                    step(self._redis_ports[name])
                except Exception as error:
                    self.troubles.append(f"Redis port of {name}: {error!r}")
                finally:
                    self.turns[name].release()

    def _push(self, port: int) -> None:
        length = ask_redis(port, "RPUSH", "jobs", _job(self.pushed))
        self.pushed += 1
        counted = ask_redis(port, "INCR", "pushed")
        assert isinstance(length, int), length
        assert counted == self.pushed - BACKLOG, counted

    def _pop(self, port: int) -> None:
        reply = ask_redis(port, "BLPOP", "jobs", "0.1")
        assert reply is None or isinstance(reply, list), reply
        if reply:
            self.popped.append(int(reply[1]))

    def _add(self, port: int) -> None:
        send, item = partial(ask_redis, port), b"%d" % self.added
        self.added += 1
        added = [send(command, key, item, item) for command, key in COLLECTIONS]
        assert added == [1, 1, 1], added
        entry = send("XADD", "log", "*", "n", item)
        assert isinstance(entry, bytes), entry
        read = send("XREADGROUP", "GROUP", "g", item, "STREAMS", "log", ">")
        assert read == [[b"log", [[entry, [b"n", item]]]]], read
        # The entries of even items stay pending.
        if int(item) % 2:
            assert (acknowledged := send("XACK", "log", "g", entry)) == 1, acknowledged
        assert (tracks := send("CLIENT", "TRACKING", "ON")) == "OK", tracks


def _job(number: int) -> str:
    return f"{number:0100}"


class UpdateCase(ReleasedCase):
    """Four nodes, and their clients."""

    def setUp(self) -> None:
        super().setUp()
        self.names = free_names(4)
        view = ",".join(self.names)
        self.redis_ports = dict(zip(self.names, count(free_port(4))))
        for name, port in self.redis_ports.items():
            listen = f"tcp:{port}:interface=127.0.0.1"
            self.node(
                name, K="3", VIEW=view, KVS_DRAIN_S="0.5", KVS_REDIS_LISTEN=listen
            )
        self.load = Sessions(self.redis_ports)

    def begin(self, start: Callable[..., None]) -> None:
        """Start the cluster."""
        start(*self.nodes)
        for name in self.names[:3]:
            wait_serving(name)

    def replace(self, node: NodeProcess, start: Callable[..., None]) -> None:
        """Start a node with another program, as a rolling restart does."""
        written = len(self.load.written)
        with self.load.turns[node.name]:
            node.stop()
            start(node)
            wait_until("all nodes are ready", self.are_ready)
        popped = len(self.load.popped) + WRITTEN
        wait_until("the worker goes on", lambda: len(self.load.popped) >= popped)
        added = self.load.added + len(self.names)
        wait_until("items are added", lambda: self.load.added > added)
        enough = min(written + WRITTEN, 150)
        wait_until("clients go on", lambda: len(self.load.written) >= enough)

    def are_ready(self) -> bool:
        """Return whether clients can ask any node."""
        return all(ask(n, "GET", "/health/ready").status == 200 for n in self.names)

    def uses(self, version: int) -> bool:
        """Return whether all nodes use this protocol version."""
        return all(status(n)["protocol"]["version"] == version for n in self.names)

    def assert_all_well(self) -> None:
        """Nothing went wrong, each job ran once, and all nodes have the last values."""
        self.assertEqual(self.load.troubles, [])
        for port in self.redis_ports.values():
            left = ask_redis(port, "LRANGE", "jobs", "0", "-1")
            assert isinstance(left, list), left
            jobs = [*self.load.popped, *map(int, left)]
            self.assertEqual(jobs, list(range(self.load.pushed)))
            self.assert_items(port)
        for name in self.names:
            for key, value in self.load.written.items():
                self.assertEqual(get(name, key).fields["value"], value)

    def assert_items(self, port: int) -> None:
        """A node has all items, and the pending entries of the consumer group."""
        items = [b"%d" % n for n in range(self.load.added)]
        self.assertEqual(ask_redis(port, "ZRANGE", "zset", "0", "-1"), items)
        for command, key in ("HVALS", "hash"), ("SMEMBERS", "set"):
            found = ask_redis(port, command, key)
            assert isinstance(found, list), found
            self.assertEqual(sorted(found, key=int), items)
        self.assertEqual(ask_redis(port, "XLEN", "log"), len(items) - BACKLOG)
        pending = ask_redis(port, "XPENDING", "log", "g", "-", "+", str(len(items)))
        assert isinstance(pending, list), pending
        self.assertEqual([one[1] for one in pending], items[BACKLOG::2])

    def assert_release_refuses(self, node: NodeProcess) -> None:
        """The last release does not start on the store of a stopped node."""
        node.settings["PYTHONPATH"] = str(self.released)
        node.start()
        self.assertNotEqual(node.ended(), 0)
        self.assertIn(f"has format {STORE_FORMAT}, this version reads", node.tail())
