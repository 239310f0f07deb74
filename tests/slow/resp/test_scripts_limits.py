"""A script cannot harm its node, or the scripts after it."""

from __future__ import annotations

from functools import partial

from twisted.logger import capturedLogs

from tests.support.memory_limits import patch_limits
from tests.support.resp.redis_case import OneNodeCase

WRITE = "redis.call('set', 'k', 1) "
TIME, MEMORY = "250 ms of CPU time", "bytes of memory"
LARGE = "local s = ('x'):rep(2^16) local t = {} for n = 1, 999 do t[n] = s end "


class ScriptLimitTests(OneNodeCase):
    """Past a limit the client gets an error that names it, and nothing is written."""

    def setUp(self) -> None:
        self.start(1, k=1, script_cpu_s=0.25)
        self.cluster.advance(1)
        self.ask = partial(self.connect().ask, limit_s=60)
        patch_limits(self, script_bytes=2**25)
        patch_limits(self, reply_bytes=2**23)

    def assert_ended(self, text: str, *scripts: str) -> None:
        """Check that scripts are ended, and that the next one runs."""
        for script in scripts:
            self.assertRegex(str(self.ask("EVAL", WRITE + script, 0)), text, script)
            found = self.ask("EVAL", "return redis.call('exists', 'k')", 0)
            self.assertEqual(found, 0, script)

    def test_loops(self) -> None:
        """No loop goes on, wherever it hides."""
        self.assert_ended(
            TIME,
            "while true do end",
            "while true do pcall(function() while true do end end) end",
            "while true do pcall(redis.pcall, 'ping') end",
            "xpcall(error, function() while true do end end)",
            "coroutine.wrap(function() while true do end end)()",
            "local function f() return f() end f()",
        )

    def test_slow_script(self) -> None:
        """By default, one that is merely slow or large has its result."""
        self.start(1, k=1)
        patch_limits(self, script_bytes=2**29)
        script = "for _ = 1, 5e7 do end return #(('x'):rep(2^10):rep(2^16))"
        self.assertEqual(self.connect().ask("EVAL", script, 0, limit_s=60), 2**26)

    def test_many_scripts(self) -> None:
        """Those that were compiled before leave a script its memory."""
        patch_limits(self, script_bytes=2**20)
        for length in range(2**16, 2**16 + 300):
            self.assertEqual(self.ask("EVAL", f"return #'{'x' * length}'", 0), length)

    def test_slow_functions(self) -> None:
        """The limit holds inside the functions of Lua, too."""
        self.assert_ended(
            TIME,
            "return ('a'):rep(5000):find('.-.-.-.-b')",
            "return string.gsub(('a'):rep(40), ('a*'):rep(40) .. 'b', '')",
            "return string.rep('', 2^31 - 1)",
            "table.insert({}, -2^31 + 1, 1)",
            "loadstring('local a return ' .. ('a or '):rep(2^17) .. 'a')",
        )

    def test_memory(self) -> None:
        """A script cannot take much memory, or go on after it has tried."""
        # A slow machine runs out of time first.
        self.assert_ended(
            f"{MEMORY}|{TIME}",
            "local s = 'x' while true do s = s .. s end",
            "pcall(string.rep, 'x', 2^30)",
            LARGE + "pcall(table.concat, t)",
        )
        at_once = "local s = ('x'):rep(2^10):rep(2^9) return s" + " .. s" * 99
        self.assert_ended(
            MEMORY,
            at_once,
            f"pcall(function() {at_once} end)",
            f"xpcall(function() {at_once} end, type)",
            f"coroutine.resume(coroutine.create(function() {at_once} end))",
        )

    def test_garbage(self) -> None:
        """A script that holds 1 MB may make 50 MB of garbage."""
        script = "local s = '' for _ = 1, 100 do s = s .. ARGV[1] end return #s"
        for _ in range(3):
            self.assertEqual(self.ask("EVAL", script, 0, "x" * 10_000), 1_000_000)

    def test_recursion(self) -> None:
        """Neither calls nor results can be nested without end."""
        for body in "return 1 + f()", "string.gsub('x', '.', f)":
            reply = self.ask("EVAL", f"local function f() {body} end f()", 0)
            self.assert_refused(reply, "stack overflow")
        self.assert_ended("contains itself", "local t = {} t[1] = t return t")
        wide = "local t = {} for _ = 1, 60 do t = {t, t} end return t"
        self.assert_ended(f"{TIME}|{MEMORY}", wide)
        deep = "local t = 1 for _ = 1, 100 do t = {map = {k = t}} end return t"
        self.assertIsInstance(self.ask("EVAL", deep, 0), list)

    def test_crash(self) -> None:
        """A pattern that overflows the stack of Lua itself ends only its script."""
        with capturedLogs():
            self.assert_ended(
                f"interpreter has ended|{TIME}",
                "return ('aaaa'):rep(2^18):find(('a?a?a?a?'):rep(2^17))",
            )

    def test_too_much_work(self) -> None:
        """The limits of a transaction hold for a script."""
        self.assert_ended(
            "limit",
            "redis.pcall('set', ('x'):rep(5000), 1)",
            "local s = ('x'):rep(2^20) redis.pcall('hset', 'large', 'f', s:rep(5))",
            "local s = ('x'):rep(2^10):rep(2^10) return {" + "s, " * 9 + "}",
        )

    def test_transaction(self) -> None:
        """The scripts of a transaction share their time; past it nothing is written."""
        self.assert_replies(("MULTI", "OK"), ("SET k 1", "QUEUED"))
        for _ in range(500):
            self.ask("EVAL", "for _ = 1, 300000 do end", 0)
        self.assert_refused(self.ask("EXEC"), TIME)
        self.assertEqual(self.ask("GET", "k"), None)


class SandboxTests(OneNodeCase):
    """What a script can reach."""

    def test_nothing_outside(self) -> None:
        """There is no way to the machine, to Python, or to bytecode."""
        names = "io debug package require module python dofile loadfile load print "
        for name in (names + "getfenv setfenv newproxy").split():
            for script in f"return {name}", f"return loadstring('return {name}')()":
                self.assert_refused(self.ask("EVAL", script, 0), "nonexistent global")
        for name in "execute", "exit", "getenv", "remove", "rename", "tmpname":
            self.assertEqual(self.ask("EVAL", f"return type(os.{name})", 0), b"nil")
        code = self.ask("EVAL", "return string.dump(function() return 1 end)", 0)
        assert isinstance(code, bytes)
        self.assert_refused(self.ask("EVAL", code, 0), "Error compiling")
        script = "return unpack({}, -2^31, 2^31 - 1)"
        self.assert_refused(self.ask("EVAL", script, 0), "too many results")

    def test_nothing_is_left(self) -> None:
        """Whatever a script changes, the next one finds everything as before."""
        look = """
            return {pcall(function() return left end), ('x'):rep(2), string.rep('x', 2),
                    string[1], cjson.encode(1/3), redis.call('get', 'k'), #KEYS}
        """
        before = self.ask("EVAL", look, 0)
        for script in (
            "rawset(_G, 'left', 1)",
            "rawset(string, 'rep', type)",
            "table.insert(string, 'left')",
            "setmetatable(_G, nil) left = 1",
            "getmetatable('').__index.rep = type",
            "cjson.encode_number_precision(1) redis.setresp(3) KEYS[1] = 1",
            "coroutine.yield()",
        ):
            self.ask("EVAL", script, 0)
            self.assertEqual(self.ask("EVAL", look, 0), before, script)
        drawn = []
        for _ in range(2):
            self.ask("EVAL", "math.randomseed(1)", 0)
            drawn.append(self.ask("EVAL", "return math.random(2^30)", 0))
        self.assertNotEqual(*drawn)
