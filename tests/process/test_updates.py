"""Clusters that are updated node by node while clients use them (R29)."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count, cycle
from threading import Event, Lock, Thread

from twisted_kvs.client import Client
from twisted_kvs.core.formats.protocol import (
    LAST_RELEASE,
    PROTOCOL_MIN,
    PROTOCOL_VERSION,
)
from twisted_kvs.core.release import RELEASE
from twisted_kvs.storage.api import STORE_FORMAT

from .asking import ask, ask_redis, early_count, get, put, status, update_view
from .demo import free_port
from .harness import TWISTD, NodeProcess, free_names, wait_serving, wait_until
from .released import ReleasedCase

NEXT = ("-m", "tests.process.programs.next_release", *TWISTD[2:])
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


class UpdateTests(ReleasedCase):
    """No request fails, no answer is stale, and nothing is lost."""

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

    def knows_releases(self, old: NodeProcess) -> bool:
        """Return whether the first node shows the last release for one peer only."""
        peers = status(self.names[0])["peers"]
        shown = {name: peer["release"] for name, peer in peers.items()}
        expected = dict.fromkeys(self.names[1:], RELEASE) | {old.name: LAST_RELEASE}
        return shown == expected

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

    def test_large_commands(self) -> None:
        """
        Large commands work at the nodes of both releases, whichever is the primary.
        """
        names = [b"%d" % number for number in range(12_000)]
        pairs = [word for name in names for word in (name, name)]
        starts = self.start_released, self.start_current
        for first, others in starts, starts[::-1]:
            first(self.nodes[0])
            others(*self.nodes[1:])
            wait_until("all nodes are ready", self.are_ready)
            for port in list(self.redis_ports.values())[:2]:
                send = partial(ask_redis, port)
                self.assertEqual(send("MSET", *pairs[:6000]), "OK")
                self.assertEqual(send("MGET", *names[:3000]), names[:3000])
                self.assertEqual(send("ZADD", "zset", *pairs), len(names))
                self.assertEqual(send("ZRANGE", "zset", "0", "-1"), names)
                self.assertEqual(send("ZREMRANGEBYRANK", "zset", "1", "-1"), 11_999)
                self.assertEqual(send("DEL", "zset", *names[:3000]), 3001)
            for node in self.nodes:
                node.stop()
                shutil.rmtree(node.data)

    def test_from_the_last_release(self) -> None:
        """A node can be put back until all are updated; then the old one is refused."""
        self.begin(self.start_released)
        first, second, *_, last = self.nodes
        with self.load.running():
            for node in self.nodes[:-1]:
                self.replace(node, self.start_current)
            self.replace(second, self.start_released)
            self.replace(last, self.start_current)
            held = status(first.name)["protocol"]
            self.assertEqual(held["version"], PROTOCOL_MIN)
            self.assertEqual(held["held_back_by"], [second.name])
            wait_until("each release is known", lambda: self.knows_releases(second))
            self.replace(second, self.start_current)
            wait_until("all are updated", lambda: self.uses(PROTOCOL_VERSION))
        self.assert_all_well()
        second.stop()
        self.assert_release_refuses(second)
        kept = second.data.rename(second.data.with_name("kept"))
        self.start_released(second)
        refusal = f"{second.name} speaks protocol version {PROTOCOL_MIN}, but"
        wait_until("the old program is refused", lambda: refusal in first.log_text)
        wait_until(
            "it does not count as alive",
            lambda: not status(first.name)["peers"][second.name]["alive"],
        )
        second.stop()
        shutil.rmtree(second.data)
        kept.rename(second.data)
        self.start_current(second)
        wait_until(
            "it is back", lambda: self.uses(PROTOCOL_VERSION) and self.are_ready()
        )
        self.assert_all_well()

    def test_with_early_answers_and_majority_keys(self) -> None:
        """
        Early answers and majority keys keep working while the primary and the voters
        run either release.
        """
        for node in self.nodes:
            node.settings["KVS_REDIS_COMMIT_MS"] = "50"
            node.settings["KVS_MAJORITY_KEYS"] = "pushed,zset"
        self.begin(self.start_released)
        with self.load.running():
            for node in self.nodes:
                self.replace(node, self.start_current)
            wait_until("all are updated", lambda: self.uses(PROTOCOL_VERSION))
        self.assert_all_well()

    def test_a_new_cluster_with_the_last_release(self) -> None:
        """
        A new cluster uses the newest protocol until a member starts with the last
        release.
        """
        *new, older = self.nodes
        self.start_current(*new)
        for node in new:
            self.assertEqual(status(node.name)["protocol"]["version"], PROTOCOL_VERSION)
        self.assertEqual(put(new[0].name, "k", "v").status, 201)
        self.start_released(older)
        wait_until("all use the older version", lambda: self.uses(PROTOCOL_MIN))
        self.wait_for_value("v")
        self.replace_disk(new[0])
        wait_until("the new disk follows", lambda: self.uses(PROTOCOL_MIN))
        self.wait_for_value("v")

    def test_a_new_node_that_was_cut_off(self) -> None:
        """
        The writes of a new node that ran alone reach the members with the last release.
        That release can then replace the node, on an empty directory.
        """
        first, *older = self.nodes
        self.begin(self.start_released)
        wait_until("the cluster is complete", lambda: self.uses(PROTOCOL_MIN))
        for node in older:
            node.stop()
        self.replace_disk(first)
        self.assertEqual(status(first.name)["protocol"]["version"], PROTOCOL_VERSION)
        self.assertEqual(put(first.name, "k", "v").status, 201)
        self.start_released(*older)
        wait_until("it falls back", lambda: self.uses(PROTOCOL_MIN))
        self.wait_for_value("v")
        first.stop()
        self.assert_release_refuses(first)
        shutil.rmtree(first.data)
        self.start_released(first)
        self.wait_for_value("v")

    def test_a_node_without_a_view_joins_the_last_release(self) -> None:
        """
        The node keeps its data, although it used the newest format and early answers
        before it joined.
        """
        *older, alone = self.nodes
        for node in older:
            node.settings["VIEW"] = ",".join(self.names[:-1])
        del alone.settings["VIEW"]
        alone.settings["KVS_REDIS_COMMIT_MS"] = "50"
        self.start_released(*self.nodes)
        self.assertEqual(put(alone.name, "k", "v").status, 201)
        alone.stop()
        self.start_current(alone)
        wait_until("it answers early", lambda: self.answers_early(alone))
        alone.stop()
        self.assert_release_refuses(alone)
        self.start_current(alone)
        wait_serving(older[0].name)
        self.assertEqual(update_view(older[0].name, "add", alone.name).status, 200)
        wait_until("all use the older version", lambda: self.uses(PROTOCOL_MIN))
        self.wait_for_value("v")

    def test_a_new_cluster_without_its_last_member(self) -> None:
        """The cluster gives early answers, and its stores have the newest format."""
        first, second, *_ = self.nodes
        for node in first, second:
            node.settings["KVS_REDIS_COMMIT_MS"] = "50"
        self.start_current(first, second)
        wait_until(
            "the primary answers early",
            lambda: any(map(self.answers_early, (first, second))),
        )
        second.stop()
        self.assert_release_refuses(second)

    def answers_early(self, node: NodeProcess) -> bool:
        """Write a key, and return whether the node has given an early answer."""
        ask_redis(self.redis_ports[node.name], "SET", "early", "v")
        return early_count(node.name) > 0

    def assert_release_refuses(self, node: NodeProcess) -> None:
        """The last release does not start on the store of a stopped node."""
        node.settings["PYTHONPATH"] = str(self.released)
        node.start()
        self.assertNotEqual(node.ended(), 0)
        self.assertIn(f"has format {STORE_FORMAT}, this version reads", node.tail())

    def replace_disk(self, node: NodeProcess) -> None:
        """Start a node with today's program and an empty data directory."""
        node.stop()
        shutil.rmtree(node.data)
        self.start_current(node)

    def wait_for_value(self, value: str) -> None:
        """Wait until all nodes show this value under the key ``k``."""
        wait_until(
            "all nodes show the value",
            lambda: all(get(n, "k").fields.get("value") == value for n in self.names),
        )

    def test_to_a_release_with_a_new_message(self) -> None:
        """Nodes send a new kind of message only after the last one is updated."""
        self.begin(self.start_current)
        agreed = f"now uses protocol version {PROTOCOL_VERSION}"
        wait_until("all agree", lambda: all(agreed in n.log_text for n in self.nodes))
        with self.load.running():
            for node in self.nodes:
                self.assertNotIn("greeted by", "".join(n.log_text for n in self.nodes))
                node.command = NEXT
                self.replace(node, self.start_current)
            wait_until(
                "all nodes get the new message",
                lambda: all("greeted by" in node.log_text for node in self.nodes),
            )
        self.assert_all_well()
        for node in self.nodes:
            self.assertNotIn("rejected", node.log_text)
