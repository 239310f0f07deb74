"""
Runs the Lua scripts of simulated clients in the real sandbox, but in this process.

A process for each node would take longer to start than a history runs, and its CPU time
would differ from run to run.  Here a script takes the virtual time that it asks for.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache

from msgspec import msgpack

from twisted_kvs.core.settings import Settings
from twisted_kvs.lua.process import LuaProcess
from twisted_kvs.lua.worker import OUT_OF_MEMORY, load_sandbox
from twisted_kvs.simulation.model.linearizability import LUA

_SOURCES = frozenset(source.encode() for source in LUA.values())
_ADD = LUA["add"].encode()
_sandbox = lru_cache(1)(load_sandbox)
"""All nodes share one; no state passes between scripts."""


class _Ended(Exception):
    """Raised to leave the Lua sandbox's loop, which would wait for the next script."""


class SimulatedLua(LuaProcess):
    """
    Runs the simulator's own Lua scripts (``LUA``) without a second process.

    Any other script goes to a real Lua process, which can be killed if it never ends.
    """

    def __init__(self, work: Callable[[float], None], settings: Settings) -> None:
        """:param work: blocks the node for the given seconds of virtual time."""
        super().__init__(settings)
        self._work = work

    def run(
        self,
        script: Sequence[object],
        call: Callable[[list[bytes], int], object],
        *,
        since_s: float,
    ) -> object:
        """Run a script; ``add`` takes as many milliseconds as its argument says."""
        source, _, _, arguments = script
        if source not in _SOURCES:
            return super().run(script, call, since_s=since_s)
        self.check_enabled()
        if source == _ADD and isinstance(arguments, list) and arguments:
            took_s = int(arguments[0]) / 1000
            self.spent_s += took_s
            self._work(took_s)
        return self._converse(msgpack.encode(["run", *script]), call)

    def _converse(
        self, first: bytes, call: Callable[[list[bytes], int], object]
    ) -> object:
        """Send ``first`` to the sandbox, serve its requests, and return the result."""
        waiting = [first]
        results: list[object] = []
        errors: list[Exception] = []

        def receive() -> bytes:
            if not waiting:
                raise _Ended
            return waiting.pop()

        def send(message: bytes) -> None:
            request = msgpack.decode(message)
            if request[0] in {b"result", b"limit"}:
                results.extend(request)
                return
            try:
                waiting.append(msgpack.encode([self._serve(request, call)]))
            except Exception as error:
                errors.append(error)
                waiting.append(msgpack.encode([]))  # That ends the script.

        try:
            _sandbox()(receive, send, 0, OUT_OF_MEMORY)
        except _Ended:
            if errors:
                raise errors[0] from None
        assert results[0] == b"result", results
        return results[1]
