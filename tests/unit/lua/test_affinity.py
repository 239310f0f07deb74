"""A node shares a core with its Lua process only while a script runs."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from unittest import skipUnless

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.settings import Settings
from twisted_kvs.lua.process import LuaProcess


@skipUnless(sys.platform == "linux", "only on Linux does a node bind itself to a core")
class AffinityTests(SynchronousTestCase):
    """A script with one command."""

    def setUp(self) -> None:
        self.lua = LuaProcess(Settings())
        self.addCleanup(self.lua.close)
        self.lua.compile(b"return 1")
        self.cores = os.sched_getaffinity(0)

    def run_script(self, call: Callable[..., object]) -> object:
        script = b"return redis.call('PING')", b"name", (), ()
        return self.lua.run(script, call, since_s=9)

    def count_cores(self, *_: object) -> int:
        return len(os.sched_getaffinity(0))

    def test_restored(self) -> None:
        """The node gets its cores back, also if the script is aborted."""

        def refuse(*_: object) -> None:
            raise BadRequest("no")

        self.assertEqual(self.run_script(self.count_cores), 1)
        self.assertRaises(BadRequest, self.run_script, refuse)
        self.assertEqual(os.sched_getaffinity(0), self.cores)

    def test_forbidden(self) -> None:
        """Scripts also run in a sandbox that forbids the system calls."""

        def forbid(*_: object) -> None:
            raise PermissionError

        unreadable = self.patch(os, "sched_getaffinity", forbid)
        self.assertEqual(self.run_script(lambda *_: 7), 7)
        unreadable.restore()
        self.patch(os, "sched_setaffinity", forbid)
        counted = self.run_script(self.count_cores)
        self.assertEqual(counted, len(self.cores))
