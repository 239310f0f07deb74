"""The context managers of ``twisted_kvs.testing``, with their real nodes."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from threading import Event, Thread
from typing import Any, TypeVar

from tests.process.harness import FAULTS, ProcessCase, wait_until
from tests.process.pids import descendants, is_gone
from tests.process.timing import PATIENCE_S, limit_s
from twisted_kvs import testing
from twisted_kvs.client import Client, KVSError, NoNodeReached
from twisted_kvs.testing import Cluster, Node, NodesFailed, Shops, SingleNode

_T = TypeVar("_T")
LIBRARY = "#!lua name=lib\nredis.register_function('f', function() return 1 end)"


class TestingCase(ProcessCase):
    """Enters nodes, and talks to them."""

    def enter(self, manager: AbstractContextManager[_T]) -> _T:
        entered = manager.__enter__()
        self.addCleanup(manager.__exit__, None, None, None)
        return entered

    def redis(self, node: Node, **options: Any) -> Any:
        # Imported here because the quick tests load this module without the package.
        from redis import Redis

        return self.enter(Redis.from_url(node.redis_url, **options))

    def send(self, node: Node, text: bytes) -> socket.socket:
        """Send bytes to the Redis port, and read no reply."""
        address = node.host, node.redis_port
        connection = self.enter(socket.create_connection(address, PATIENCE_S))
        connection.sendall(text)
        return connection


def pid_of(node: Node) -> int:
    """Find the process of a node among those that this one has started."""
    wanted = f"IPPORT={node.http_address}".encode()
    [pid] = [
        pid
        for pid in descendants(os.getpid())
        if wanted in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
    ]
    return pid


@contextmanager
def writing(node: Node, *commands: list[str]) -> Iterator[None]:
    """Run commands at a node again and again, in a thread."""

    def write() -> None:
        with Client(node.http_address) as client:
            while not stopped.is_set():
                with contextlib.suppress(KVSError):
                    client.run(*commands)

    stopped, thread = Event(), Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


class SingleNodeTests(TestingCase):
    """One node, which is new after each reset."""

    def test_a_reset_leaves_nothing(self) -> None:
        began = time.monotonic()
        node = self.enter(SingleNode())
        self.assertLess(time.monotonic() - began, limit_s(2))
        url, redis, third = node.redis_url, self.redis(node), self.redis(node, db=3)
        config = redis.config_get("*")
        node.client.put("a", 1)
        third.hset("h", "field", 1)
        sha = redis.script_load("return 1")
        redis.function_load(LIBRARY)
        redis.config_set("slowlog-log-slower-than", 0)
        redis.set("large", bytes(2**20))
        left = [
            self.send(node, text)
            for text in (
                *(b"BLPOP jobs 0\r\n", b"SUBSCRIBE news\r\n", b"*2\r\n$3\r\nGET"),
                b"GET large\r\n" * 100,
            )
        ]
        wait_until("a client is blocked", lambda: redis.info()["blocked_clients"])
        node.reset()
        self.assertEqual(node.redis_url, url)
        self.assertEqual((redis.dbsize(), third.dbsize()), (0, 0))
        self.assertEqual(redis.script_exists(sha), [False])
        self.assertEqual((redis.function_list(), redis.slowlog_len()), ([], 0))
        self.assertEqual(redis.config_get("*"), config)
        self.assertEqual(redis.publish("news", "x"), 0)
        self.assertEqual((redis.lpush("jobs", "x"), redis.llen("jobs")), (1, 1))
        self.assertEqual([*node.client.items()], [("jobs", ["x"])])
        self.assertRaises(ConnectionResetError, left[0].recv, 1)
        self.assertIsNone(FAULTS.search(node.logs()), node.logs())

    def test_resets_are_quick_and_leak_nothing(self) -> None:
        node = self.enter(SingleNode())
        redis, pid, taken = self.redis(node), pid_of(node), []
        for number in range(300):
            redis.lpush("jobs", "a", "b")
            redis.rpop("jobs")
            if number % 10 == 0:
                redis.eval("return 1", 0)
            began = time.monotonic()
            node.reset()
            taken.append(time.monotonic() - began)
            self.assertIsNone(FAULTS.search(node.logs()), node.logs())
        self.assertLess(sorted(taken)[len(taken) // 2], limit_s(0.05))
        # The timers of a node keep it for a moment after its stop.
        time.sleep(3)
        node.reset()
        self.assertEqual(pid_of(node), pid)
        self.assertLess(len(os.listdir(f"/proc/{pid}/fd")), 50)
        self.assertLess(len(descendants(pid)), 3)

    def test_a_reset_ends_an_endless_script(self) -> None:
        node = self.enter(SingleNode())
        pid = pid_of(node)
        self.send(node, b'EVAL "while true do end" 0\r\n')
        wait_until("the script runs", lambda: descendants(pid))
        time.sleep(1)  # It has become a long step by then.
        node.reset()
        self.assertEqual(self.redis(node).eval("return 7", 0), 7)
        self.assertLess(len(descendants(pid)), 2)

    def test_an_endless_script_ends_with_its_node(self) -> None:
        with SingleNode() as node:
            pid = pid_of(node)
            self.send(node, b'EVAL "while true do end" 0\r\n')
            wait_until("the script runs", lambda: descendants(pid))
            time.sleep(1)  # It has become a long step by then.
            scripts = descendants(pid)
        wait_until("the script has ended", lambda: all(map(is_gone, scripts)), 10)

    def test_a_reset_replaces_a_dead_or_stopped_node(self) -> None:
        node = self.enter(SingleNode())
        for number in signal.SIGKILL, signal.SIGSTOP:
            node.client.put("a", 1)
            os.kill(pid_of(node), number)
            node.reset()
            self.assertIsNone(node.client.get("a"))

    def test_only_the_given_settings_count(self) -> None:
        wrong = {"KVS_AUTH_FILE": "missing", "KVS_EVICTION_POLICY": "allkeys-lru"}
        self.patch(os, "environ", os.environ.copy() | wrong)
        node = self.enter(SingleNode(settings={"KVS_DATA_BYTES_MAX": 2**24}))
        wanted = {"maxmemory": str(2**24), "maxmemory-policy": "noeviction"}
        self.assertEqual(self.redis(node).config_get("maxmemory*"), wanted)

    def test_bad_settings_are_named_and_leave_no_process(self) -> None:
        before = descendants(os.getpid())
        for name, error, message in (
            ("KVS_ID_KEY", ValueError, "such as KVS_ID_KEYS"),
            ("KVS_GROUPS", ValueError, "cannot choose KVS_GROUPS"),
            ("KVS_AUTH_FILE", ValueError, "cannot choose KVS_AUTH_FILE"),
            ("KVS_DEAD_AFTER_S", NodesFailed, "(?s)node0 has ended.*KVS_DEAD_AFTER_S"),
        ):
            with self.assertRaisesRegex(error, message):
                self.enter(SingleNode(settings={name: "x"}))
        self.assertEqual(descendants(os.getpid()), before)

    def test_a_killed_controller_is_named_and_leaves_nothing(self) -> None:
        before = descendants(os.getpid())
        with SingleNode() as node:
            started = descendants(os.getpid()) - before
            [controller] = started - {pid_of(node)}
            os.kill(controller, signal.SIGKILL)
            with self.assertRaisesRegex(NodesFailed, "the process that runs the nodes"):
                node.reset()
        wait_until("all have ended", lambda: all(map(is_gone, started)))
        self.assertFalse(node._log_path.parent.exists())


class ClusterTests(TestingCase):
    """Each call returns when it has taken effect, so these tests never poll."""

    def test_cut_and_heal(self) -> None:
        began = time.monotonic()
        with Cluster() as cluster:
            a, b, c = map(self.redis, cluster.nodes)
            a.incrby("visits", 1)
            cluster.cut("node0")
            self.assertEqual((a.incrby("visits", 2), c.incrby("visits", 4)), (3, 5))
            self.assertTrue(a.set("lock", 1, nx=True) and b.set("lock", 2, nx=True))
            a.mset({f"key:{number}": number for number in range(5000)})
            cluster.heal()
            for node in cluster.nodes:
                # A client without a past reads what this replica has.
                self.assertEqual(node.client.get("visits"), 7)
                self.assertEqual(len([*node.client.keys("key:")]), 5000)
        self.assertLess(time.monotonic() - began, limit_s(15))

    def test_a_cut_waits_for_early_answers(self) -> None:
        with Cluster(settings={"KVS_REDIS_COMMIT_MS": 400}) as cluster:
            primary = testing._status(cluster.nodes[0]).primary
            first, other, _ = sorted(
                cluster.nodes, key=lambda node: node.http_address != primary
            )
            redis = self.redis(first)
            redis.set("warm", 1)
            time.sleep(3)  # A new primary answers early only after a while.
            redis.set("k", 1)
            cluster.cut(other)
            self.assertEqual(self.redis(other).get("k"), b"1")

    def test_kill_and_start(self) -> None:
        """A node keeps its data and its side of a cut; proxies may take over."""
        cluster = self.enter(Cluster(3, replicas=2))
        a, b, c = cluster.nodes
        self.assertEqual(c.client.ask("GET", "/kvs/status")["role"], "proxy")
        a.client.put("before", 1)
        cluster.kill(a)
        self.assertRaises(NoNodeReached, a.client.get, "before")
        self.assertEqual(b.client.ask("GET", "/kvs/status")["primary"], b.http_address)
        b.client.put("meanwhile", 2)
        cluster.cut(a)
        cluster.start(a)
        with Client(a.http_address, raise_unknown=False) as client:
            self.assertEqual(dict(client.items()), {"before": 1})
        cluster.heal()
        self.assertEqual(dict(a.client.items()), {"before": 1, "meanwhile": 2})

    def test_a_proxy_is_cut_off(self) -> None:
        """It takes writes, although its side never gets a primary."""
        cluster = self.enter(Cluster(2, replicas=1))
        replica, proxy = cluster.nodes
        cluster.cut(proxy)
        proxy.client.put("a", 1)
        cluster.heal()
        self.assertEqual(replica.client.get("a"), 1)

    def test_calls_return_while_an_application_writes(self) -> None:
        cluster = self.enter(Cluster(2))
        a, b = cluster.nodes
        with writing(a, ["INCR", "visits"]):
            cluster.cut(a)
            visits = a.client.get("visits")
            cluster.heal()
            self.assertGreaterEqual(b.client.get("visits"), visits)

    def test_wrong_calls_are_named_and_change_nothing(self) -> None:
        cluster = self.enter(Cluster(2))
        a, b = cluster.nodes
        self.assertRaisesRegex(
            ValueError, "'node2'.*node0, node1", cluster.cut, "node2"
        )
        self.assertRaisesRegex(ValueError, "at least one", cluster.cut)
        self.assertRaisesRegex(ValueError, "not all", cluster.cut, a, b)
        self.assertRaisesRegex(ValueError, "node0 is running", cluster.start, a)
        self.assertRaisesRegex(RuntimeError, "running already", cluster.__enter__)
        cluster.kill(b)
        self.assertRaisesRegex(ValueError, "node1 is not running", cluster.kill, b)

    def test_a_taken_port_is_named(self) -> None:
        cluster = self.enter(Cluster(1))
        [node] = cluster.nodes
        cluster.kill(node)
        self.enter(socket.create_server((node.host, node.redis_port)))
        with self.assertRaisesRegex(NodesFailed, f"(?s)has ended.*{node.redis_port}"):
            cluster.start(node)

    def test_a_wait_has_a_limit(self) -> None:
        cluster = self.enter(Cluster(2, settings={"KVS_DEAD_AFTER_S": 60}))
        self.patch(testing, "WAIT_S", 1)
        with self.assertRaisesRegex(NodesFailed, "after 1 s: node0 believes.* alive"):
            cluster.kill("node1")


class ShopsTests(TestingCase):
    """A head office and its shops."""

    def test_each_rule_is_followed(self) -> None:
        """Values of each type have arrived when heal returns."""
        rules = "--pull 3/price: --as '{shop}:price:' --push sale: --send orders"
        chain = self.enter(Shops({"2": rules, "1": "--receive jobs"}))
        office, shop = self.redis(chain.office), self.redis(chain.shop("2"))
        shop.set("sale:gone", 1)
        chain.cut("2")
        chain.cut("1")
        self.redis(chain.office, db=3).set("2:price:tea", 4)
        office.lpush("1:jobs", "label")
        shop.delete("sale:gone")
        for size in 20, 3000:
            items = {f"item{number}": number for number in range(size)}
            shop.hset(f"sale:hash{size}", mapping=items)
            shop.sadd(f"sale:set{size}", *items)
            shop.zadd(f"sale:scores{size}", items)
            shop.lpush(f"sale:list{size}", *items)
        shop.xadd("sale:stream", {"a": 1})
        shop.pfadd("sale:visitors", "ann")
        shop.set(b"sale:\xff", b"\xfe", ex=1000)
        shop.lpush("orders", *range(3000))
        self.assertEqual(office.keys("2:sale:*"), [b"2:sale:gone"])
        chain.heal()
        self.assertEqual(office.llen("orders"), 3000)
        self.assertEqual(len(office.keys("2:sale:*")), 11)
        self.assertEqual(office.hlen("2:sale:hash3000"), 3000)
        self.assertEqual(self.redis(chain.shop("2"), db=3).get("price:tea"), b"4")
        self.assertEqual(chain.shop("1").client.get("jobs"), ["label"])
        # The link is live now, so only the keys show what is in transit.
        for number in range(20):
            shop.set("sale:last", number)
            shop.lpush("orders", "tea")
            chain.heal()
            self.assertEqual(office.get("2:sale:last"), b"%d" % number)
            self.assertEqual(office.llen("orders"), 3001 + number)

    def test_a_shop_sells_through_all_faults(self) -> None:
        chain = self.enter(Shops({"shop1": "--push sale: --send orders"}))
        shop = chain.shop("shop1")
        self.assertRaisesRegex(ValueError, "the shops shop1", chain.cut, "office")
        self.assertRaisesRegex(ValueError, "'shop3'.*shop1", chain.cut, "shop3")
        with writing(shop, ["INCR", "sale:tea"], ["LPUSH", "orders", "tea"]):
            chain.cut(shop)
            chain.heal()
            chain.kill("office")
            chain.start("office")
        sold = shop.client.get("sale:tea")
        chain.kill(shop)
        chain.start(shop)
        arrived = chain.office.client.run(["GET", "shop1:sale:tea"], ["LLEN", "orders"])
        self.assertEqual(arrived, [str(sold), sold])
