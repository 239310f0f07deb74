"""``--follow``, ``--verify``, ``--check`` and RDB files, with a real Redis."""

from __future__ import annotations

import gzip
import json
import random
import shutil
import time
from threading import Event, Thread
from typing import Any

from tests.support.resp.libraries import library

from .following_case import READY, FollowingCase, url
from .harness import MIB, free_names, start_all, wait_until
from .redis_contents import DATABASES, connect, content, groups
from .redis_servers import REPLY_S, Address


def fill(at: Address) -> None:
    """Write small and large values of all types."""
    for db in DATABASES:
        with connect(*at, db) as client:
            client.mset({b"": b"", b"\xff\0": b"\0\xff", "large": b"\xfe" * MIB})
            client.set("n", db, ex=5900)
            client.hset("hash", mapping={b"\xff": b"", "ä": db})
            client.zadd("zset", {"a": 0.1, "b": "-inf", "c": 1e300, "d": 3, "e": -0.0})
            client.xadd("emptied", {"a": 1}, "7-7", maxlen=0, approximate=False)
    with connect(*at) as client:
        client.rpush("queue", *range(3000))
        client.hset("wide", mapping={f"f{n}": n for n in range(1500)})
        client.sadd("many", *range(1500))
        client.zadd("ranks", {f"m{n}": -(n / 7) for n in range(1500)})
        client.expire("ranks", 9900)
        client.pfadd("visitors", *range(100))
        client.xgroup_create("unused", "g", "$", mkstream=True)
        client.xgroup_create("log", "g", "0", mkstream=True)
        for n in range(1100):
            client.xadd("log", {"n": n})
        client.xreadgroup("g", "ann", {"log": ">"}, count=1050)


def change(at: Address, stop: Event) -> None:
    """Change the keys of ``fill`` and others in all ways, until told to stop."""
    rng = random.Random(1)
    clients = [connect(*at, db) for db in DATABASES]
    while not stop.wait(0.002):
        n, key = rng.randrange(3000), f"k{rng.randrange(50)}"
        commands: list[Any] = [
            *[["SET", key, n], ["SET", key, n, "PX", 1 + n // 30], ["DEL", key]],
            *[["HSET", key, n % 5, n], ["RPUSH", key, n], ["SADD", key, n % 5]],
            *[["EXPIRE", key, 5900], ["RENAME", key, f"k{n % 50}"], ["MOVE", key, 1]],
            *[["LPUSH", "queue", f"j{n}"], ["RPOP", "queue"], ["LREM", "queue", 1, n]],
            *[["LSET", "queue", n, "set"], ["LINSERT", "queue", "AFTER", n, "new"]],
            *[["HSET", "wide", f"f{n}", "x"], ["HDEL", "wide", f"f{n}"]],
            *[["SADD", "many", n], ["SPOP", "many"], ["ZINCRBY", "ranks", 0.1, n]],
            *[["XADD", "log", "MAXLEN", 1100, "*", "n", n], ["PFADD", "visitors", n]],
            ["XREADGROUP", "GROUP", "g", n % 3, "COUNT", 1, "STREAMS", "log", ">"],
        ]
        words = rng.choice(commands)
        client = rng.choice(clients) if words[1] == key else clients[0]
        client.pipeline(transaction=False).execute_command(*words).execute(False)
    for client in clients:
        client.close()


class FollowTests(FollowingCase):
    """``kvs import --follow`` and ``kvs export --follow``."""

    def follow_changes(self, source: Address, target: Address, *words: str) -> None:
        """Follow a source that changes during and after the first copy."""
        stop = Event()
        changing = Thread(target=change, args=(source, stop))
        changing.start()
        try:
            self.spawn(*words)
            self.wait_for(READY)
            time.sleep(2)
        finally:
            stop.set()
            changing.join()
        with connect(*source) as client:
            # Redis tells no tracking client of these.
            [first] = client.xpending_range("log", "g", "-", "+", 1)
            client.xack("log", "g", first["message_id"])
            client.xgroup_createconsumer("log", "g", f"late{source[1]}")
            client.xtrim("log", 900, approximate=False)
            client.xautoclaim("log", "g", "bob", 0, count=2000)
            time.sleep(0.5)
            [last] = client.xpending_range("log", "g", "-", "+", 1)
            client.xack("log", "g", last["message_id"])
        self.assertIn("the copy is exact", self.ended(0))
        self.assertEqual(content(*target), content(*source))
        self.assertEqual(
            sorted(map(repr, groups(*target, "log"))),
            sorted(map(repr, groups(*source, "log"))),
        )

    def test_there_and_back(self) -> None:
        """Each side gets all changes of the other, also to what it had before."""
        self.begin()
        redis = self.server()
        fill(redis)
        self.follow_changes(redis, self.ours, "import", "--follow", url(redis))
        self.assertIn(b"0 differ", self.kvs("import", "--verify", url(redis)))
        self.kvs("export", "--follow", url(redis), status=2)
        self.assertIn("is not empty", self.said)
        back = "export", "--follow", "--replace", url(redis)
        self.follow_changes(self.ours, redis, *back)
        self.assertIn(b"0 differ", self.kvs("import", "--verify", url(redis)))

    def test_groups(self) -> None:
        """A cluster with groups is followed, and follows."""
        self.begin(KVS_GROUPS="2")
        old, new = self.server(), self.server()
        fill(old)
        self.spawn("export", "--follow", url(new))
        self.wait_for(READY)
        back, back_log = self.command, self.log
        self.spawn("import", "--follow", url(old))
        self.wait_for(READY)
        self.ended(0)
        self.command, self.log = back, back_log
        self.ended(0)
        self.assertEqual(content(*new), content(*old))

    def test_one_element(self) -> None:
        """A push to a long list writes that element, not the list."""
        self.begin()
        redis = self.server()
        with connect(*self.ours) as ours, connect(*redis) as theirs:
            ours.rpush("queue", *range(5000))
            self.spawn("export", "--follow", url(redis))
            self.wait_for(READY)
            theirs.config_resetstat()
            ours.lpush("queue", "first")
            ours.lset("queue", 2500, "inner")
            ours.rpop("queue")
            self.ended(0)
            self.assertEqual(theirs.lrange("queue", 0, -1), ours.lrange("queue", 0, -1))
            counts = theirs.info("commandstats")
            self.assertFalse({"cmdstat_rpush", "cmdstat_del"} & counts.keys())

    def test_lost_connection_and_flush(self) -> None:
        """Changes that no message names still arrive."""
        self.begin()
        redis = self.server()
        with connect(*redis) as theirs:
            theirs.mset({"a": 1, "b": 2})
            self.spawn("import", "--follow", url(redis))
            self.wait_for(READY)
            for count, (said, *commands) in enumerate(
                [
                    ("not received", "CLIENT KILL TYPE pubsub", "DEL a", "SET c 3"),
                    ("swapped", "SWAPDB 0 1"),
                    ("was flushed", "FLUSHALL", "SET d 4"),
                ],
                start=2,
            ):
                together = theirs.pipeline(transaction=False)
                for command in commands:
                    together.execute_command(*command.split())
                together.execute()
                self.wait_for(READY, count)
                self.assertIn(said, self.log.read_text())
                wait_until("equal", lambda: content(*self.ours) == content(*redis))
        self.ended(0)

    def test_source_restarts(self) -> None:
        """The copy is not emptied like the source, and is not called exact."""
        self.begin()
        redis = self.server()
        with connect(*redis) as theirs:
            theirs.set("a", 1)
        self.spawn("import", "--follow", url(redis))
        self.wait_for(READY)
        self.redis.kill()
        self.wait_for("do not switch now")
        self.server(port=redis[1])
        self.assertIn("has restarted", self.ended(3, interrupt=False))
        self.assertEqual(self.kvs("get", "a"), b"1\n")

    def test_cluster_loses_its_data(self) -> None:
        """The Redis that is the way back is not emptied, too."""
        self.begin()
        redis = self.server()
        self.kvs("put", "a", "1")
        self.spawn("export", "--follow", url(redis))
        self.wait_for(READY)
        self.nodes[0].kill()
        shutil.rmtree(self.nodes[0].settings["KVS_DATA_DIR"])
        start_all(self.nodes)
        self.assertIn("may have lost data", self.ended(3, interrupt=False))
        self.assertEqual(list(content(*redis)), [(0, b"a")])

    def test_source_is_gone(self) -> None:
        """Ctrl-C does not pass off the copy as exact."""
        self.begin()
        self.spawn("import", "--follow", url(self.server()))
        self.wait_for(READY)
        self.redis.kill()
        self.redis.wait()
        self.assertIn("the copy is not exact", self.ended(3))

    def test_targets_restart(self) -> None:
        """A node that was down, and a Redis that has lost its data, get all keys."""
        self.begin()
        old = self.server()
        with connect(*old) as theirs:
            self.spawn("import", "--follow", url(old))
            self.wait_for(READY)
            self.nodes[0].kill()
            theirs.rpush("jobs", 1, 2)
        self.wait_for("do not switch now")
        start_all(self.nodes)
        self.wait_for(READY, 2)
        self.ended(0)
        new = self.server()
        self.spawn("export", "--follow", url(new))
        self.wait_for(READY)
        self.redis.kill()
        self.redis.wait()
        self.server(port=new[1])
        self.wait_for(READY, 2)
        self.ended(0)
        self.assertEqual(content(*new), content(*old))

    def test_left_out(self) -> None:
        """A key that outgrows a limit is named, and its older value does not stay."""
        self.begin(KVS_VALUE_BYTES_MAX="1000")
        redis = self.server()
        with connect(*redis) as theirs:
            theirs.mset({"grows": 1, "shrinks": "x" * 2000, "k" * 5000: 1})
            self.spawn("import", "--follow", url(redis))
            self.wait_for(READY)
            theirs.mset({"grows": "x" * 2000, "shrinks": 1})
        said = self.ended(5)
        self.assertIn("left out 'grows'", said)
        self.assertIn("keys left out: 2", said)
        self.assertEqual(list(content(*self.ours)), [(0, b"shrinks")])

    def test_refused_library(self) -> None:
        """The keys still follow, and the command names the library at its end."""
        self.begin()
        redis = self.server()
        with connect(*self.ours) as ours, connect(*redis) as theirs:
            theirs.execute_command("ACL", "SETUSER", "default", "-function|load")
            ours.function_load(library("f"))
            self.spawn("export", "--follow", url(redis))
            self.wait_for(READY)
            ours.set("later", 1)
        self.assertIn("the library f differs", self.ended(5))
        self.assertEqual(list(content(*redis)), [(0, b"later")])

    def test_verify_a_busy_key(self) -> None:
        """A key that was not compared is no success."""
        self.begin()
        redis, has_ended = self.server(), Event()
        with connect(*redis) as theirs:

            def count() -> None:
                while not has_ended.wait(0.01):
                    theirs.incr("hits")

            writer = Thread(target=count)
            writer.start()
            try:
                said = self.kvs("import", "--verify", url(redis), status=5)
            finally:
                has_ended.set()
                writer.join()
        self.assertIn(b"0 differ, 1 keep changing", said)

    def test_verify(self) -> None:
        """Each kind of difference is named, and nothing is written."""
        self.begin()
        redis = self.server()
        fill(redis)
        self.kvs("import", url(redis))
        with connect(*self.ours) as ours, connect(*redis) as theirs:
            theirs.pfcount("visitors")
            ours.delete("hash")
            ours.set("extra", 1)
            ours.persist("n")
            ours.lset("queue", 2000, "other")
            ours.zadd("ranks", {"m7": 5})
            ours.sadd("many", "more")
            ours.xreadgroup("g", "ann", {"log": ">"}, count=1)
        before = content(*self.ours)
        self.kvs("import", "--verify", "--verbose", url(redis), status=5)
        named = {line.split("'")[1] for line in self.said.splitlines()[:-1]}
        self.assertEqual(named, {"hash", "extra", "n", "queue", "ranks", "many", "log"})
        self.assertEqual(content(*self.ours), before)


class CheckTests(FollowingCase):
    """``kvs import --check``, without a cluster."""

    def test_unknown_commands(self) -> None:
        """A server that does not tell which commands it runs is not known to fit."""
        self.begin()
        said = self.kvs("import", "--check", url(self.ours), status=5)
        self.assertIn(b"Its data fits", said)

    def test_fits_or_not(self) -> None:
        """
        ``--check`` names missing commands, keys beyond a limit, client libraries and
        the settings that they need.
        """
        self.environ = {}
        redis = self.server("--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lfu")
        with connect(*redis, 3) as theirs:
            theirs.mset({"bull:mail:id": 1, "_kombu.binding.celery": 1, "rq:queues": 1})
            theirs.bgsave()
            text = self.kvs("import", "--check", url(redis)).decode()
            for part in (
                *("It fits.", "Bull or BullMQ, Celery, RQ"),
                *("KVS_DATA_BYTES_MAX=1024MiB", "KVS_EVICTION_POLICY=allkeys-lru"),
            ):
                self.assertIn(part, text)
            theirs.swapdb(14, 15)
            theirs.setrange("huge", 16 * MIB, "x")
            changes = theirs.info()["rdb_changes_since_last_save"]
            found = json.loads(
                self.kvs("import", "--check", "--json", url(redis), status=5)
            )
            self.assertEqual(theirs.info()["rdb_changes_since_last_save"], changes)
        self.assertEqual(found["missing_commands"], {"SWAPDB": 1})
        self.assertEqual([*found["left_out"].values()], [["'huge' in database 3"]])

    def test_functions(self) -> None:
        """
        ``--check`` says that it has not checked the code of functions, and needs only
        the rights that the manual lists.
        """
        self.environ = {}
        rights = "~*", "+@read", "+select", "+info"
        host, port = self.server(
            *("--user", "ann", "on", ">pw", *rights, "+function|list"),
            *("--user", "bob", "on", ">pw", *rights),
        )
        with connect(host, port) as theirs:
            theirs.function_load(library("counter"))
        text = self.kvs("import", "--check", f"redis://ann:pw@{host}:{port}").decode()
        self.assertIn("counter: their code was not checked", text)
        self.assertIn("It fits, unless its functions keep state.", text)
        said = self.kvs("import", "--check", f"redis://bob:pw@{host}:{port}", status=5)
        self.assertIn(b"the server refuses FUNCTION LIST", said)

    def test_keyspace_events(self) -> None:
        """The check names the events that no node sends, by setting or subscription."""
        self.environ = {}
        host, port = self.server("--notify-keyspace-events", "En")
        check = "import", "--check", f"redis://{host}:{port}"
        text = self.kvs(*check).decode()
        self.assertIn("event new needs CONFIG SET", text)
        self.assertIn("It fits.", text)
        with connect(host, port) as theirs, theirs.pubsub() as subscriber:
            theirs.config_set("notify-keyspace-events", "Em")
            subscriber.subscribe("__keyevent@0__:overwritten")
            said = self.kvs(*check, status=5)
        self.assertIn(b"these keyspace events: keymiss, overwritten", said)


class ImportTests(FollowingCase):
    """RDB files, and what an import says."""

    def test_rdb_file(self) -> None:
        """A whole file is imported; of a damaged one, nothing."""
        self.begin()
        redis = self.server()
        fill(redis)
        with connect(*redis) as theirs:
            theirs.save()
        dump = (self.directory / "dump.rdb").read_bytes()
        for damaged in (dump[: len(dump) // 2], dump.replace(b"ranks", b"tanks")):
            (self.directory / "bad.rdb").write_bytes(damaged)
            self.kvs("import", "bad.rdb", status=2)
            self.assertIn("bad.rdb is damaged", self.said)
        self.assertEqual(content(*self.ours), {})
        self.kvs("import", "dump.rdb")
        self.assertEqual(content(*self.ours), content(*redis))
        (self.directory / "dump.gz").write_bytes(gzip.compress(dump))
        self.assertIn(b"0 differ", self.kvs("import", "--verify", "dump.gz"))
        self.environ["PATH"] = ""
        self.kvs("import", "dump.rdb", status=2)
        self.assertIn("install redis-server", self.said)

    def test_source_without_scripts(self) -> None:
        """A node gives its libraries to an import although it runs none."""
        self.begin(KVS_REDIS_SCRIPTS="0")
        redis, source = self.server(), self.ours
        with connect(*redis) as theirs:
            theirs.function_load(library("f"))
        self.kvs("import", url(redis))
        [name] = free_names(1)
        [target] = self.prepare_nodes([name])
        start_all(self.nodes[-1:])
        self.environ = {"KVS_NODE": name}
        self.kvs("import", url(source))
        with connect(*target) as client:
            self.assertEqual(client.fcall("f", 0), 1)

    def test_evicted(self) -> None:
        """An import above the cap is no success."""
        cap = {"KVS_DATA_BYTES_MAX": "1MiB", "KVS_VALUE_BYTES_MAX": "64KiB"}
        self.begin(KVS_EVICTION_POLICY="allkeys-lru", **cap)
        redis = self.server()
        with connect(*redis) as theirs:
            theirs.set("one", 1)
            self.kvs("import", url(redis))
            theirs.mset({f"k{n}": "x" * 10_000 for n in range(300)})
        self.kvs("import", url(redis), status=5)
        self.assertIn("the cap has evicted", self.said)
        self.kvs("import", "--follow", "--replace", url(redis), status=2)
        self.assertIn("the cap has evicted", self.said)

    def test_stalled_node(self) -> None:
        """The import outlasts a stall, and doubles no list."""
        self.begin()
        redis = self.server()
        with connect(*redis) as theirs, connect(*self.ours) as ours:
            theirs.mset({f"k{n}": n for n in range(20_000)})
            for name in "abc":
                theirs.rpush(name, *range(20_000))
            self.spawn("import", url(redis))
            wait_until("the import has begun", ours.randomkey, REPLY_S)
            self.nodes[0].pause()
            time.sleep(7)
            self.nodes[0].resume()
            self.ended(0, interrupt=False)
            lengths = [ours.dbsize(), *map(ours.llen, "abc")]
        self.assertEqual(lengths, [20_003, 20_000, 20_000, 20_000])
