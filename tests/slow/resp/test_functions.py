"""Libraries of functions are replicated data, and their functions run as scripts."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.eviction.capped import VALUE, CappedCase
from tests.support.resp.libraries import library
from tests.support.resp.redis_case import OneNodeCase, RedisCase
from tests.support.resp.sites_case import LOCAL_S, SitesCase
from twisted_kvs.commands.scripts import catalog

EVENTS = st.sampled_from(["cut", "load a", "load b", "delete a", "crash"])


class FunctionTests(OneNodeCase):
    """``tests/process/test_redis_oracle.py`` compares the replies with Redis."""

    def test_no_key(self) -> None:
        """No listing shows a library, and FLUSHALL leaves it."""
        self.assertEqual(self.ask("FUNCTION", "LOAD", library("f")), b"f")
        for db in range(16):
            self.assert_replies((f"SELECT {db}", "OK"), ("KEYS *", []), ("DBSIZE", 0))
        self.assert_replies(("FLUSHALL", "OK"), ("FCALL F 0", 1))

    def test_failed_load(self) -> None:
        """A failed load names its cause, and the earlier library stays."""
        self.ask("FUNCTION", "LOAD", library("f"))
        for code, cause in {
            "local": "Error compiling function",
            "return 1": "No functions registered",
            "redis.call('del', 'k')": "user_function:2: Script attempted to access",
            "for n=0,5000 do server.register_function(n, redis.log) end": "limits",
            "x = 1": "readonly table",
            "redis.register_function('f', 1)": "second argument",
            "redis.register_function{a = 1}": "unknown argument",
            "local function f() return 1 + f() end f()": "stack overflow",
        }.items():
            reply = self.ask("FUNCTION", "LOAD", "REPLACE", f"#!lua name=f\n{code}")
            self.assert_refused(reply, cause)
            self.assertEqual(self.ask("FCALL", "f", 0), 1)

    def test_any_bytes(self) -> None:
        """Code that is no UTF-8, or has the line ends of Windows, stays as it is."""
        code = library("f", "return '\xe9'").replace("\n", "\r\n").encode("latin-1")
        self.ask("FUNCTION", "LOAD", code)
        self.assertEqual(self.ask("FCALL", "f", 0), b"\xe9")
        self.assertIn(repr(code), repr(self.ask("FUNCTION", "LIST", "WITHCODE")))

    def test_order_in_a_transaction(self) -> None:
        """Each call runs the version that was loaded before it."""
        self.ask("MULTI")
        for number in 1, 2:
            self.ask("FUNCTION", "LOAD", "REPLACE", library("f", f"return {number}"))
            self.ask("FCALL", "f", 0)
        self.assertEqual(self.ask("EXEC"), [b"f", 1, b"f", 2])

    def test_a_transaction_stays_whole(self) -> None:
        """All its writes have one commit, so no client and no crash finds a part."""
        commits = self.node(0).replica.commits
        self.ask("SET", "warm", 1)
        before = commits.number
        self.ask("MULTI"), self.ask("INCR", "a")
        self.ask("FUNCTION", "LOAD", library("f")), self.ask("FUNCTION", "HELP")
        self.ask("INCR", "b")
        help_ = self.connect(0).ask("FUNCTION", "HELP")
        self.assertEqual(self.ask("EXEC"), [1, b"f", help_, 1])
        self.assertEqual(commits.number, before + 1)

    def test_a_transaction_that_begins_with_it_takes_values(self) -> None:
        """The first call of a step sets the limit for all values."""
        self.ask("MULTI"), self.ask("FUNCTION", "LOAD", library("f"))
        self.ask("SET", "k", "value"), self.ask("HSET", "h", "field", "value")
        self.assertEqual(self.ask("EXEC"), [b"f", "OK", 1])

    def test_limit(self) -> None:
        """A delete makes room again, however many names there have been."""
        self.patch(catalog, "LIBRARIES_MAX", 1)
        for name in "abc":
            self.assertEqual(self.ask("FUNCTION", "LOAD", library(name)), name.encode())
            self.assert_refused(self.ask("FUNCTION", "LOAD", library("z")), "limits")
            self.assertEqual(self.ask("FUNCTION", "DELETE", name), "OK")


class ClusterTests(RedisCase):
    """Three replicas and a proxy (R61)."""

    def load(self, at: int, name: str, result: int, function: str = "") -> None:
        code = library(name, f"return {result}", function)
        reply = self.connect(at).ask("FUNCTION", "LOAD", "REPLACE", code)
        self.assertEqual(reply, name.encode())
        self.cluster.advance(0.1)

    def assert_everywhere(self, **results: int | None) -> None:
        for at in range(4):
            ask = self.connect(at).ask
            replies = {name: ask("FCALL", name, 0) for name in results}
            found = {
                k: None if "not found" in str(x) else x for k, x in replies.items()
            }
            self.assertEqual(found, results)

    def cut_off_first(self) -> None:
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.cluster.advance(5)

    def test_partition(self) -> None:
        """The later change of each library wins, also after compaction and restarts."""
        self.start()
        for name in "gone", "back":
            self.load(3, name, 0)
        self.cut_off_first()
        self.connect(0).ask("FUNCTION", "DELETE", "back")
        loads = "a", "a", "left", "b", "b", "right", "gone", "back"
        for turn, name in enumerate(loads):
            self.load(turn % 2, name, turn % 2)
        self.connect(1).ask("FUNCTION", "DELETE", "gone")
        self.load(1, "z", 1, "shared")
        self.load(0, "y", 0, "shared")
        self.cluster.network.heal()
        self.cluster.advance(20)
        for name in self.names:
            self.cluster.kill(name)
            self.cluster.start([name])
        self.cluster.advance(5)
        self.assert_everywhere(a=1, b=0, left=0, right=1, gone=None, back=1, shared=0)
        self.connect(2).ask("FUNCTION", "DELETE", "y")
        self.assert_everywhere(shared=1, left=0, right=1)

    @settings(max_examples=settings().max_examples // 10 + 1)
    @given(st.lists(st.tuples(EVENTS, st.integers(0, 2)), min_size=6, max_size=14))
    def test_convergence(self, history: list[tuple[str, int]]) -> None:
        """After any cuts and crashes, all nodes have the last change of a library."""
        self.start()
        last: dict[str, int | None] = {}
        for number, (event, at) in enumerate(history):
            action, _, name = event.partition(" ")
            if action == "load":
                self.load(at, name, number)
                last[name] = number
            elif action == "delete":
                if self.connect(at).ask("FUNCTION", "DELETE", name) == "OK":
                    last[name] = None
            elif action == "crash":
                self.cluster.kill(self.names[at])
                self.cluster.start([self.names[at]])
            else:
                self.cluster.network.heal()
                self.cluster.network.partition(self.names[:at], self.names[at:])
            self.cluster.advance(0.1 if name else 6)
        self.cluster.network.heal()
        self.cluster.advance(10)
        self.assert_everywhere(**last)

    def test_clock_behind(self) -> None:
        """A load replaces the one before it, whatever the clocks say."""
        self.start()
        self.load(0, "f", 1)
        for name in self.names:
            self.cluster.set_skew(name, -3600 * 10**6)
        self.load(0, "f", 2)
        self.assert_everywhere(f=2)

    def test_majority_keys(self) -> None:
        """
        A function can use a majority key, declared or not, only on the side with the
        majority.
        """
        self.start(majority_keys=("*",))
        self.connect().ask(
            "FUNCTION", "LOAD", library("f", "return redis.call('incr','n')")
        )
        self.cut_off_first()
        for count, keys in enumerate([["0"], ["1", "n"]], 1):
            self.assertEqual(self.connect(1).ask("FCALL", "f", *keys), count)
            self.assert_refused(
                self.connect(0).ask("FCALL", "f", *keys, limit_s=120), "MAJORITY"
            )


class SiteTests(SitesCase):
    """Each site has its own primary."""

    def test_two_sites(self) -> None:
        """A load does not wait for the other site, and the later of two wins."""
        self.spread("aab")
        for at in 2, 1:
            self.lines[at].ask("EXISTS", "k")
        for at in 2, 1:
            code = library("f", f"return {at}")
            reply = self.lines[at].ask("FUNCTION", "LOAD", code, limit_s=LOCAL_S)
            self.assertEqual(reply, b"f")
        self.cluster.advance(3)
        self.assertEqual([one.ask("FCALL", "f", 0) for one in self.lines], [1] * 3)


class CapTests(CappedCase):
    """Libraries count for the cap."""

    def test_at_the_cap(self) -> None:
        """A worker can still load its library again, and drain its queue."""
        self.start_capped("noeviction")
        code = library("f", "return redis.call('del', 'last')")
        self.ask("FUNCTION", "LOAD", code)
        self.fill("k", 95)
        self.ask("SET", "last", VALUE * 9)
        self.assert_refused(self.ask("FUNCTION", "LOAD", library("g")), "OOM")
        self.assertEqual(self.ask("FUNCTION", "LOAD", "REPLACE", code), b"f")
        self.assertEqual(self.ask("FCALL", "f", 0), 1)

    def test_never_evicted(self) -> None:
        """Eviction spares libraries, and takes the oldest keys instead."""
        self.start_capped("allkeys-lru")
        self.ask("FUNCTION", "LOAD", library("f"))
        self.fill("k", 150)
        self.cluster.advance(2)
        self.assertIn(self.ask("DBSIZE"), range(150))
        self.assertEqual(self.ask("FCALL", "f", 0), 1)
