"""Lua scripts; ``tests/smoke/test_redis_scripts.py`` compares them with Redis."""

from __future__ import annotations

import hashlib
from functools import partial

from tests.support.memory_limits import patch_limits
from tests.support.resp.order_case import NODES, OrderCase
from tests.support.resp.redis_case import OneNodeCase, RedisCase
from twisted_kvs.commands import meter
from twisted_kvs.commands.keyspace import script_limits
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import decode_header, encode_token
from twisted_kvs.lua import process
from twisted_kvs.simulation.world.redis_client import encode_command

COUNT = """
    redis.call('set', 'n', (redis.call('get', 'n') or 0) + 1)
    return redis.call('get', 'n')
"""
GET = "return redis.call('get', KEYS[1])"
SECRET = b"s" * 32


def sha(script: str) -> str:
    """Return the hash of a script."""
    return hashlib.sha1(script.encode(), usedforsecurity=False).hexdigest()


class ScriptTests(OneNodeCase):
    """Scripts at one node."""

    def test_hashes(self) -> None:
        """A script that was loaded or sent runs by its hash, until SCRIPT FLUSH."""
        self.assert_refused(self.ask("EVALSHA", sha(GET), 1, "n"), "NOSCRIPT")
        self.assertEqual(self.ask("SCRIPT", "LOAD", GET), sha(GET).encode())
        self.assertEqual(self.ask("EVAL", COUNT, 0), b"1")
        self.assertEqual(self.ask("EVALSHA", sha(COUNT).upper(), 0), b"2")
        self.assertEqual(self.ask("EVALSHA_RO", sha(GET), 1, "n"), b"2")
        self.assert_refused(self.ask("EVALSHA_RO", sha(COUNT), 0), "read-only")
        self.assertEqual(self.ask("SCRIPT", "EXISTS", sha(GET), "other"), [1, 0])
        self.assertEqual(self.ask("SCRIPT", "FLUSH", "async"), "OK")
        self.assert_refused(self.ask("EVALSHA", sha(GET), 1, "n"), "NOSCRIPT")

    def test_bad_commands(self) -> None:
        """Each mistake gets an error that names it."""
        for command, text in [
            (("SCRIPT", "LOAD", "return +"), "Error compiling script"),
            (("SCRIPT", "LOAD", " " * 2**20 + "return"), "limit for a script"),
            (("SCRIPT", "KILL"), "NOTBUSY"),
            (("SCRIPT", "FLUSH", "now"), "SYNC|ASYNC"),
            (("SCRIPT", "DEBUG", "yes"), "unknown subcommand"),
            (("EVAL", GET, -1), "can't be negative"),
            (("EVAL", GET, 2, "k"), "greater than number of args"),
            (("EVAL", GET, "x"), "not an integer"),
            (("EVAL", GET), "wrong number of arguments"),
        ]:
            self.assert_refused(self.ask(*command), text)

    def test_refused_command(self) -> None:
        """A script can catch the refusal of a command; else it writes nothing."""
        script = "redis.call('set', 'k', 1) redis.%s('dump', 'k') return 7"
        self.assert_refused(self.ask("EVAL", script % "call", 0), "DUMP is not supp")
        self.assertEqual(self.ask("GET", "k"), None)
        self.assertEqual(self.ask("EVAL", script % "pcall", 0), 7)
        self.assertEqual(self.ask("GET", "k"), b"1")

    def test_limits_cannot_be_caught(self) -> None:
        """An error that Redis would not give names its limit, and drops the writes."""
        self.patch(meter, "BYTES_MAX", 5000)
        patch_limits(self, reply_bytes=5000)
        for rest, error in (
            ("redis.pcall('keys', string.rep('k', 1025))", "patterns is 1024 bytes"),
            ("redis.pcall('publish', '__keyspace@0__:a', 1)", "it is reserved"),
            ("return {string.rep('k', 6000)}", "5000 bytes"),
        ):
            script = f"redis.call('set', 'k', 1) {rest}"
            self.assert_refused(self.ask("EVAL", script, 0), error)
            self.assertEqual(self.ask("GET", "k"), None)

    def test_replies_as_in_redis(self) -> None:
        """An integer is rounded once to a double, and XREAD may not have BLOCK."""
        self.ask("SET", "n", 3255307777713450284)
        reply = self.ask("EVAL", "return redis.call('incr', 'n')", 0)
        self.assertEqual(reply, 3255307777713450496)
        script = "return redis.call('xread', 'block', 1, 'streams', 's', 0)"
        self.assert_refused(self.ask("EVAL", script, 0), "not allowed with BLOCK")

    def test_a_long_reply(self) -> None:
        """A script gets a long list from a command, and returns it."""
        elements = [b"%d" % n for n in range(21_000)]
        self.ask("RPUSH", "q", *elements, limit_s=9)
        script = "return redis.call('lrange', 'q', 0, -1)"
        self.assertEqual(self.ask("EVAL", script, 0), elements)

    def test_old_scripts_are_forgotten(self) -> None:
        """Clients that make a script for each call do not displace one in use."""
        scripts = [f"return {n}".ljust(500_000) for n in range(40)]
        self.ask("SCRIPT", "LOAD", GET)
        for script in scripts:
            self.ask("EVAL", script, 0)
            self.assertEqual(self.ask("EVALSHA", sha(GET), 1, "k"), None)
        known = self.ask("SCRIPT", "EXISTS", sha(scripts[0]), sha(scripts[-1]))
        self.assertEqual(known, [0, 1])

    def test_transactions(self) -> None:
        """A script sees the commands before it, and its error does not end the rest."""
        self.ask("SCRIPT", "LOAD", COUNT)
        self.assert_replies(
            ("MULTI", "OK"),
            ("SET n 5", "QUEUED"),
            (f"EVALSHA {sha(COUNT)} 0", "QUEUED"),
            (f"EVALSHA {sha(GET)} 0", "QUEUED"),
            ("GET n", "QUEUED"),
        )
        replies = self.ask("EXEC")
        assert isinstance(replies, list)
        self.assert_refused(replies.pop(2), "NOSCRIPT")
        self.assertEqual(replies, ["OK", b"6", b"6"])

    def test_listing(self) -> None:
        """KEYS shows the keys as the script sees them, also those not yet on disk."""
        self.ask("MSET", "c:1", 1, "c:2", 2, "d", 3)
        self.ask("SET", "c:old", 1, "PX", 1)
        self.cluster.advance(0.01)
        self.connect().send("SET", "c:3", 3)
        script = """
            redis.call('del', 'c:1') redis.call('set', 'c:0', 0)
            redis.call('sadd', 'c:4', 4) return redis.call('keys', 'c:*')
        """
        self.assertEqual(self.ask("EVAL", script, 0), [b"c:0", b"c:2", b"c:3", b"c:4"])
        script = "return redis.call('scan', 0, 'match', '*[0-9]', 'type', 'SET')"
        self.assertEqual(self.ask("EVAL_RO", script, 0), [b"0", [b"c:4"]])

    def test_clearing(self) -> None:
        """A script can delete the keys of a cache one by one, as libraries do."""
        self.ask("MSET", *[f"page:{n // 2}" for n in range(1600)], "session", 1)
        script = "for _, key in ipairs(redis.call('keys', 'page:*')) do "
        self.assertIsNone(self.ask("EVAL", script + "redis.call('del', key) end", 0))
        self.assertEqual(self.ask("KEYS", "*"), [b"session"])

    def test_databases(self) -> None:
        """A script begins in the database of its client, which stays there."""
        self.ask("MSET", "plain", 0, b"\xff", 0)
        self.assert_replies(("SELECT 1", "OK"), ("SET one 1", "OK"))
        script = """
            redis.call('set', 'more', 1) local here = redis.call('keys', '*')
            redis.call('select', 0) return {here, redis.call('keys', '*')}
        """
        found = [[b"more", b"one"], [b"\xff", b"plain"]]
        self.assertEqual(self.ask("EVAL", script, 0), found)
        self.assertEqual(self.ask("GET", "one"), b"1")

    def test_pipeline_of_large_scripts(self) -> None:
        """Each script of a pipeline may write as many keys as one alone."""
        script = "for n = 1, 100 do redis.call('set', ARGV[1] .. n, 1) end return 1"
        self.line.write(
            b"".join(encode_command("EVAL", script, 0, f"{n}:") for n in range(7))
        )
        self.cluster.advance(2)
        self.assertEqual(self.line.received(), [1] * 7)
        self.assertEqual(self.ask("DBSIZE"), 700)


class ClusterScriptTests(OrderCase):
    """Scripts in a cluster."""

    def test_one_at_a_time(self) -> None:
        """Scripts of all nodes are atomic, also if only their node knows them."""
        for line in self.lines:
            self.assert_refused(line.ask("EVALSHA", sha(COUNT), 0), "NOSCRIPT")
            line.ask("SCRIPT", "LOAD", COUNT)
        for line in self.lines:
            line.write(encode_command("EVALSHA", sha(COUNT), 0) * 25)
        self.cluster.advance(2)
        replies = [reply for line in self.lines for reply in line.received()]
        self.assertCountEqual(replies, [b"%d" % n for n in range(1, 101)])
        self.assertEqual(self.everywhere("EVAL_RO", GET, "1", "n"), [b"100"] * 4)

    def transaction(self, count: int) -> object:
        """Call a script of 1 MB again and again at a node that forwards the step."""
        line, script = self.lines[self.other], COUNT + "--" + "x" * 10**6
        line.ask("SCRIPT", "LOAD", script)
        line.ask("MULTI")
        for _ in range(count):
            line.ask("EVALSHA", sha(script), 0)
        return line.ask("EXEC", limit_s=9)

    def test_a_source_counts_once(self) -> None:
        """The sources of all calls together would not fit into a transaction."""
        self.patch(script_limits, "_RUN_US", 30_000)  # For a busy machine.
        self.patch(process, "WAIT_S", 60)
        self.assertEqual(self.transaction(40), [b"%d" % n for n in range(1, 41)])

    def test_partition(self) -> None:
        """Both sides go on, and what their scripts have counted adds up."""
        script = "return redis.call('incr', 'hits')"
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.cluster.advance(10)
        self.assertEqual(self.everywhere("EVAL", script, "0"), [1, 1, 2, 3])
        self.cluster.network.heal()
        self.cluster.advance(10)
        self.assertEqual(self.everywhere("GET", "hits"), [b"4"] * 4)

    def test_publish(self) -> None:
        """Subscribers get the messages of a script, unless its writes are dropped."""
        self.begin(script_cpu_s=0.25)
        listener = self.connect(self.other)
        listener.ask("SUBSCRIBE", "news")
        script = "redis.call('publish', 'news', 1) redis.call('publish', 'news', 2) "
        for at in NODES:
            refused = self.lines[at].ask("EVAL", script + "while true do end", 0)
            self.assert_refused(refused, "nothing was written")
            self.assertEqual(self.lines[at].ask("EVAL", script + "return 7", 0), 7)
            heard = [[b"message", b"news", text] for text in (b"1", b"2")]
            self.assertEqual(listener.received(), heard)
        script = "redis.call('publish', '+switch-master', 'x')"
        self.assert_refused(self.lines[0].ask("EVAL", script, 0), "reserved")


class SettingTests(RedisCase):
    """When scripts are refused."""

    def test_turned_off(self) -> None:
        """With KVS_REDIS_SCRIPTS off, the error names the setting."""
        self.start(1, k=1, redis_scripts=False)
        line = self.connect()
        for command in ("EVAL", GET, 0), ("EVALSHA", "x", 0), ("SCRIPT", "LOAD", GET):
            self.assert_refused(line.ask(*command), "KVS_REDIS_SCRIPTS")
        for command in ("FCALL", "list", 0), ("FUNCTION", "LOAD", GET):
            self.assert_refused(line.ask(*command), "KVS_REDIS_SCRIPTS")
        self.assertEqual(line.ask("FUNCTION", "list"), [])

    def test_time_limit(self) -> None:
        """The time limit is a setting, which its error names."""
        self.start(1, k=1, script_cpu_s=0.02)
        reply = self.connect().ask("EVAL", "while true do end", 0)
        self.assert_refused(reply, "20 ms of CPU time (KVS_SCRIPT_CPU_S)")


class ScriptAccessTests(OneNodeCase):
    """A script may do what the token of its client allows."""

    options = {"decode": partial(decode_header, secrets=[SECRET])}

    def log_in(self, *rights: str) -> None:
        """Use a token for the keys of one application."""
        token = AccessToken("shop", frozenset(rights), "cart/", 2.0**40)
        self.ask("AUTH", encode_token(token, SECRET))

    def test_other_keys(self) -> None:
        """A script that tries anything else is refused, and writes nothing."""
        self.log_in("read", "write")
        for words in (
            "'get', 'other'",
            "'mset', 'cart/2', 1, 'other', 1",
            "'keys', '*'",
            "'scan', 0",
            "'publish', 'other', 1",
        ):
            script = f"redis.call('set', 'cart/1', 1) pcall(redis.pcall, {words})"
            self.assert_refused(self.ask("EVAL", script, 0), "NOPERM")
        self.assertEqual(self.ask("EVAL", "return redis.call('keys', 'cart/*')", 0), [])
        self.assert_refused(self.ask("SCRIPT", "FLUSH"), "NOPERM")

    def test_rights(self) -> None:
        """Reading needs the right to read, and writing the right to write."""
        write = "return redis.call('set', 'cart/1', 1)"
        self.log_in("write")
        self.assertEqual(self.ask("EVAL", write, 0), "OK")
        self.assert_refused(self.ask("EVAL", GET, 1, "cart/1"), "right read")
        self.log_in("read")
        self.assertEqual(self.ask("EVAL", GET, 1, "cart/1"), b"1")
        self.assert_refused(self.ask("EVAL", write, 0), "right write")
