"""From a real Redis into a cluster, and back.  ``KVS_REDIS_SERVER`` names another."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from functools import partial
from pathlib import Path
from threading import Event, Thread

import trustme

from tests.support.certificates import write_certificate
from tests.support.transfer.foreign_exports import EXPORTS
from twisted_kvs.client import Client

from .commands import CommandCase
from .demo import free_port
from .harness import MIB, clean_environment, free_names, wait_until
from .redis_contents import DATABASES, PROGRAM, connect, content, groups
from .redis_servers import REPLY_S, RedisServersCase, converse


def is_cluster_up(at: tuple[str, int]) -> bool:
    """Return whether a node of Redis Cluster knows a master for every slot."""
    return b"state:ok" in converse(at, [["CLUSTER", "INFO"]])


class MovingTests(CommandCase, RedisServersCase):
    """``kvs import`` and ``kvs export --format resp``."""

    def begin(self) -> None:
        """Start a node."""
        [self.name] = free_names(1)
        [self.ours] = self.start_nodes([self.name])
        self.environ = {"KVS_NODE": self.name}

    def server(self, *options: str) -> tuple[str, int]:
        """Start a Redis."""
        at = "127.0.0.1", free_port(1)
        address = "--bind", at[0], "--port", str(at[1])
        server = subprocess.Popen(
            [PROGRAM, *address, "--save", "", *options],
            cwd=self.directory,
            stdout=subprocess.DEVNULL,
        )
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)
        wait_until(
            "Redis listens", lambda: socket.create_connection(at), REPLY_S
        ).close()
        return at

    def fails(self, *arguments: str, status: int) -> str:
        """Run an import; return its standard error."""
        ended = subprocess.run(
            [sys.executable, "-m", "twisted_kvs", "import", *arguments],
            env=clean_environment(self.environ),
            capture_output=True,
            text=True,
            check=False,
        )
        self.assertEqual(ended.returncode, status, ended.stderr)
        return ended.stderr

    def test_in_and_out(self) -> None:
        """All databases arrive with their times to live, and return the same."""
        self.begin()
        old, new = self.server(), self.server()
        for db in DATABASES:
            with connect(*old, db) as client:
                client.mset({b"": b"", b"\xff\0": b"\0\xff", b"k" * 4096: '{"a":\n1}'})
                client.set("n", db, ex=5900)
                client.hset("hash", mapping={b"\xff": b"", "ä": db})
                client.sadd("set", "", "b")
                client.zadd("zset", {"a": 0.1, "b": "-inf", "c": 1e300, "d": 3})
                client.expire("zset", 9900)
                client.rpush(b"jobs\xff", "", b"\xff", *range(1200))
                client.expire(b"jobs\xff", 9900)
                client.xadd("emptied", {"a": 1}, "7-7", maxlen=0, approximate=False)
        with connect(*old) as client:
            client.rpush(
                "backlog", *[b"%1000d" % n for n in range(2500)], b"x" * 2 * MIB
            )
            client.zadd("many", {f"m{n}": n / 7 for n in range(10_001)})
            client.hset("wide", mapping=dict.fromkeys("abc", b"\xff" * 2 * MIB))
            for n in range(1100):
                client.xadd("log", {"n": n, "odd": b"\xff" * (n == 1050)})
            client.mset(
                {"large": b"\xfe" * 2 * MIB, **{f"k{n}": n for n in range(3100)}}
            )
        saved = content(*old)
        printed = self.kvs("import", "--json", "redis://{}:{}".format(*old))
        self.assertEqual(json.loads(printed), {"written": len(saved), "left_out": 0})
        self.assertTrue(content(*self.ours) == saved)
        with connect(*self.ours, 15) as client:
            self.assertEqual(client.incr("n"), 16)
            self.assertEqual(client.decr("n"), 15)
        pipe = ["redis-cli", "-h", new[0], "-p", str(new[1]), "--pipe"]
        commands = self.kvs("export", "--format", "resp")
        subprocess.run(pipe, input=commands, capture_output=True, check=True)
        self.assertTrue(content(*new) == saved)
        with connect(*new) as client:
            self.assertEqual(
                client.xinfo_stream("emptied")["last-generated-id"], b"7-7"
            )

    def test_busy_workers(self) -> None:
        """A copy that may lack a job fails; writes in other databases do not count."""
        self.begin()
        old = self.server()
        url, has_ended = "redis://{}:{}".format(*old), Event()
        with connect(*old) as busy, connect(*old, 1) as quiet:
            quiet.rpush("waiting", *range(3000))
            busy.rpush("waiting", *["the same job"] * 100_000)

            def work() -> None:
                # No page shows a shift: all elements are equal.
                while not has_ended.wait(0.001):
                    busy.lmove("waiting", "running")

            worker = Thread(target=work)
            worker.start()
            try:
                self.kvs("import", f"{url}/1")
                self.kvs("import", f"{url}/0", status=5)
            finally:
                has_ended.set()
                worker.join()
        self.assertIn("clients have changed it while it was read", self.said)

    def test_second_import(self) -> None:
        """It goes on after a first one, unless a client has written since."""
        self.begin()
        old = self.server()
        url = "redis://{}:{}".format(*old)
        with connect(*old, 3) as theirs, connect(*self.ours, 3) as ours:
            theirs.set("session", "ann", ex=9000)
            theirs.zadd("due", {f"m{n}": n / 7 for n in range(12_000)})
            theirs.xadd("log", {"n": 1})
            theirs.xgroup_create("log", "g", 0)
            theirs.xreadgroup("g", "ann", {"log": ">"})
            theirs.rpush("orders", *range(2500))
            self.kvs("import", url)
            ours.delete("orders")
            self.kvs("import", url)
            ours.lpush("orders", "new")
            self.kvs("import", url, status=2)
            self.assertIn("'orders' in database 3", self.said)
            self.assertEqual(ours.llen("orders"), 2501)

    def test_consumer_groups(self) -> None:
        """Consumer groups move in and out with their consumers and pending entries."""
        self.begin()
        old, new = self.server(), self.server()
        with connect(*old) as client, client.pipeline() as pipe:
            for n in range(1, 1101):
                pipe.xadd("log", {"n": n}, f"{n}-0")
            for key, name in ("log", b"g"), ("log", b"\xff"), ("e", b"g"), ("e", b"h"):
                pipe.xgroup_create(key, name, 0, mkstream=True)
            for n in range(260):
                pipe.xreadgroup("g", b"\xff%d" % n, {"log": ">"}, count=2)
            pipe.xack("log", "g", "1-0", "2-0", "300-0")
            pipe.xclaim("log", "g", "late", 0, ["7-0"], idle=5_500_000, retrycount=9)
            pipe.execute()
        self.kvs("import", "redis://{}:{}".format(*old))
        command = ["redis-cli", "-h", new[0], "-p", str(new[1]), "--pipe"]
        commands = self.kvs("export", "--format", "resp")
        subprocess.run(command, input=commands, capture_output=True, check=True)
        for key in "log", "e":
            for copy in self.ours, new:
                self.assertEqual(groups(*copy, key), groups(*old, key))

    def test_left_out(self) -> None:
        """
        An import names each key that it leaves out, copies the rest, and exits with 5.
        """
        self.begin()
        old = self.server("--databases", "17")
        with connect(*old) as client, connect(*old, 16) as other:
            client.mset({"kept": 1, "k" * 4097: 1})
            client.rpush("jobs", b"x" * 9 * MIB)
            client.xadd("log", {"a": 1})
            client.xgroup_create("log", "g" * 1025)
            client.setrange("huge", 16 * MIB, "x")
            client.hset("wide", mapping={"a": b"x" * 5 * MIB, "b": "kept"})
            other.set("far", 1)
        url = "redis://{}:{}".format(*old)
        said = self.fails(url, status=5)
        for words in (
            "'jobs' in database 0: the copy ends before an element above",
            "'log' in database 0: it has too many consumer groups, or too long names",
            "'huge' in database 0: the value has 16777217 bytes",
            "'wide' in database 0: a field or member is above 4194304 bytes",
            "kk...' in database 0: the key has 4097 bytes",
            "database 16: there are only",
            "keys left out: 3",
        ):
            self.assertIn(words, said)
        copied = {(0, b"kept"), (0, b"log"), (0, b"wide")}
        self.assertEqual(set(content(*self.ours)), copied)
        self.assertEqual(self.kvs("import", f"{url}/1"), b"0 keys written\n")
        self.assertEqual(self.said, "kvs: the source has no keys in database 1\n")

    def test_full_redis_and_key_prefix(self) -> None:
        """A user gets its keys, also at maxmemory; what is left out is summed up."""
        self.begin()
        user = "--user", "ann", "on", ">pw", "~ann:*", "+@read", "+info"
        host, port = self.server(*user)
        with connect(host, port) as client:
            client.mset({f"bob:{n}": n for n in range(20)})
            client.set("ann:1", "v", ex=5900)
            client.config_set("maxmemory", 1)
        url = f"redis://ann:pw@{host}:{port}"
        said = self.fails(url, status=5).splitlines()
        self.assertEqual(len(said), 7)
        self.assertIn("left out 20 in all: this user may not read it", said[5])
        self.assertEqual(content(*self.ours), {(0, b"ann:1"): (b"string", b"v", 5)})
        self.assertEqual(self.fails("--verbose", url, status=5).count("'bob:"), 20)

    def test_replica(self) -> None:
        """
        An import refuses a Redis replica that has never reached its master, and warns
        of missing writes if the replica has lost its master.
        """
        self.begin()
        master = self.server("--repl-diskless-sync-delay", "0")
        replica = self.server("--replicaof", "127.0.0.1", str(free_port(1)))
        url = "redis://{}:{}".format(*replica)
        self.assertIn("has not reached its master", self.fails(url, status=2))
        with connect(*master) as first, connect(*replica) as second:

            def link_is(state: str) -> None:
                wait_until(
                    state, lambda: second.info()["master_link_status"] == state, REPLY_S
                )

            first.set("k", "v")
            second.replicaof(*master)
            link_is("up")
            self.assertEqual(self.kvs("import", url), b"1 keys written\n")
            first.shutdown(nosave=True)
            link_is("down")
        said = self.fails(url, status=5)
        self.assertIn("the last writes of the master", said)
        self.assertNotIn("keys left out", said)

    def test_node_of_this_store(self) -> None:
        """An import reads a machine with groups as it reads a Redis Cluster."""
        old, self.name = free_names(2)
        [source] = self.prepare_nodes([old])
        self.nodes[0].settings["KVS_GROUPS"] = "2"
        [self.ours] = self.start_nodes([self.name])
        self.environ = {"KVS_NODE": self.name}
        lines = b'{"key": "a", "value": 1}\n{"key": "b", "db": 15, "value": 1}\n'
        self.kvs("import", "--node", old, "-", text=lines)
        self.kvs("import", "redis://{}:{}".format(*source))
        self.assertEqual(list(content(*self.ours)), [(0, b"a"), (15, b"b")])

    def test_passwords_and_tls(self) -> None:
        """A user who may only read is enough; a refusal names its cause."""
        self.begin()
        files = write_certificate(Path(self.directory), trustme.CA())
        port = str(free_port(1))
        host, plain = self.server(
            *("--requirepass", "secret", "--tls-port", port),
            *("--tls-cert-file", files["KVS_TLS_CERT"], "--tls-auth-clients", "no"),
            *("--tls-key-file", files["KVS_TLS_KEY"]),
            *("--user", "ann", "on", ">a/b", "~*"),
            *("+@read", "+select", "+info"),
        )
        with connect(host, plain, 1, password="secret") as client:
            client.set("k", "v")
        url = f"rediss://ann:a%2Fb@{host}:{port}"
        trust = "--redis-ca", files["KVS_TLS_CA"]
        self.assertEqual(self.kvs("import", *trust, url), b"1 keys written\n")
        for bad, status, words in (
            (url, 3, "certificate"),
            (f"redis://{host}:{port}", 3, "rediss://"),
            (f"redis://{host}:{plain}", 2, "needs a password"),
            (f"redis://:wrong@{host}:{plain}", 2, "WRONGPASS"),
            (f"redis://{self.name}", 3, "Redis"),
        ):
            self.assertIn(words, self.fails(bad, status=status))

    def test_client_certificate_and_other_name(self) -> None:
        """
        An import can present a client certificate, which Redis demands by default, and
        can accept a server certificate that lacks the host's name.
        """
        self.begin()
        files = write_certificate(Path(self.directory), trustme.CA(), "redis.example")
        cert, key, ca = (files[f"KVS_TLS_{name}"] for name in ("CERT", "KEY", "CA"))
        port = str(free_port(1))
        host, plain = self.server(
            *("--tls-port", port, "--tls-cert-file", cert),
            *("--tls-key-file", key, "--tls-ca-cert-file", ca),
        )
        with connect(host, plain) as client:
            client.set("k", "v")
        url, trust = f"rediss://{host}:{port}", ("--redis-ca", ca, "--redis-any-name")
        own = "--redis-cert", cert, "--redis-key", key
        self.assertEqual(self.kvs("import", *trust, *own, url), b"1 keys written\n")
        for options, status, words in (
            (trust, 3, "client certificate"),
            ((*trust[:2], *own), 3, "--redis-any-name"),
            ((trust[2], *own), 2, "needs --redis-ca"),
            ((*trust, *own[:2]), 2, "a certificate and its key"),
        ):
            self.assertIn(words, self.fails(*options, url, status=status))

    def test_redis_cluster(self) -> None:
        """One node is named, and the keys of all masters are copied."""
        self.begin()
        servers = {}
        for number in range(2):
            bus, file = str(free_port(1)), f"nodes-{number}.conf"
            options = "--cluster-port", bus, "--cluster-config-file", file
            servers[bus] = self.server("--cluster-enabled", "yes", *options)
        one, two = servers.values()
        url = "redis://{}:{}".format(*one)
        with connect(*one) as first, connect(*two) as second:
            first.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 8191)
            self.assertIn("8192 slots", self.fails(url, status=2))
            second.execute_command("CLUSTER", "ADDSLOTSRANGE", 8192, 16383)
            first.execute_command("CLUSTER", "MEET", *two, bus)
            for at in (one, two):
                wait_until("the cluster is up", partial(is_cluster_up, at), REPLY_S)
            # Each has keys of two slots.
            for client, keys in ((first, "bc"), (second, "ad")):
                for key in keys:
                    client.set(key, key)
        self.assertEqual(self.kvs("import", url), b"4 keys written\n")
        with connect(*self.ours) as client:
            self.assertEqual(client.mget(*"abcd"), [b"a", b"b", b"c", b"d"])

    def test_pipe_that_ends_early(self) -> None:
        """A command that has failed before it or halfway is no success."""
        self.begin()
        self.kvs("put", "k", "v")
        whole = self.kvs("export")
        for text, words in (
            (b"", "is empty"),
            (b"\xef\xbb\xbf\r\n", "is empty"),
            (b"".join(whole.splitlines(keepends=True)[:2]), "before the backup did"),
        ):
            self.kvs("import", "--overwrite", "-", text=text, status=2)
            self.assertIn(words, self.said)
        self.kvs("import", "--overwrite", "-", text=whole)

    def test_consul_and_etcd(self) -> None:
        """Exports of Consul and etcd are imported, from a file or from a pipe."""
        self.begin()
        self.kvs("import", str(EXPORTS / "consul.json"), status=5)
        etcd = (EXPORTS / "etcd.json").read_bytes()
        self.kvs("import", "--keep", "-", text=etcd, status=5)
        with Client(self.name) as kvs:
            values = [kvs.get(key) for key in ("app/colour", "/app/colour", "lock")]
        self.assertEqual(values, ["grün", "grün", None])
