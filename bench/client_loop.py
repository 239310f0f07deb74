"""
One client in a process of its own: reads one key again and again, and counts.

``python -m bench.client_loop KIND HOST:PORT SECONDS`` prints the requests per second
and the CPU time of each.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Callable
from importlib import import_module
from typing import Any

KEY = "bench/client"
VALUE = "x" * 100


class Loop:
    """Counts what is done until the time is over."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._until = self._began = self._cpu = 0.0
        self._count = -1

    def goes_on(self) -> bool:
        """Count a request; the first one, which connects, does not count."""
        self._count += 1
        if self._count == 1:
            self._began, self._cpu = time.monotonic(), time.process_time()
            self._until = self._began + self._seconds
        return self._count <= 1 or time.monotonic() < self._until

    def told(self) -> str:
        """Return the result as JSON."""
        done = self._count - 1
        per_s = done / (time.monotonic() - self._began)
        cpu_us = 1e6 * (time.process_time() - self._cpu) / done
        return json.dumps({"per_s": per_s, "cpu_us": cpu_us})


def run_client(name: str, loop: Loop) -> None:
    """Read by ``Client``."""
    with import_module("twisted_kvs.client").Client(name) as kvs:
        while loop.goes_on():
            assert kvs.get(KEY) == VALUE


def run_async_client(name: str, loop: Loop) -> None:
    """Read by ``AsyncClient``."""

    async def main() -> None:
        async with import_module("twisted_kvs.client").AsyncClient(name) as kvs:
            while loop.goes_on():
                assert await kvs.get(KEY) == VALUE

    asyncio.run(main())


def run_twisted_client(name: str, loop: Loop) -> None:
    """Read by ``TwistedClient``."""

    async def main(reactor: Any) -> None:
        make = import_module("twisted_kvs.client").TwistedClient
        async with make(name, reactor=reactor) as kvs:
            while loop.goes_on():
                assert await kvs.get(KEY) == VALUE

    _react(main)


def run_treq(name: str, loop: Loop) -> None:
    """Read by treq, which keeps its connection."""
    treq = import_module("treq")

    async def main(reactor: Any) -> None:
        while loop.goes_on():
            await treq.content(await treq.get(f"http://{name}/"))

    _react(main)


def run_httpx(name: str, loop: Loop) -> None:
    """Read by httpx."""
    # Never through a proxy that the environment names.
    with import_module("httpx").Client(trust_env=False) as client:
        while loop.goes_on():
            assert client.get(f"http://{name}/").content


def run_async_httpx(name: str, loop: Loop) -> None:
    """Read by httpx with asyncio."""

    async def main() -> None:
        async with import_module("httpx").AsyncClient(trust_env=False) as client:
            while loop.goes_on():
                assert (await client.get(f"http://{name}/")).content

    asyncio.run(main())


def run_redis(name: str, loop: Loop) -> None:
    """Read by redis-py."""
    host, port = name.split(":")
    client = import_module("redis").Redis(host, int(port))
    client.set(KEY, VALUE)
    while loop.goes_on():
        assert client.get(KEY) == VALUE.encode()


def _react(main: Callable[[Any], Any]) -> None:
    import_module("twisted.internet.task").react(main)


LOOPS: dict[str, Callable[[str, Loop], None]] = {
    "Client": run_client,
    "AsyncClient": run_async_client,
    "TwistedClient": run_twisted_client,
    "treq": run_treq,
    "httpx": run_httpx,
    "httpx, asyncio": run_async_httpx,
    "redis-py": run_redis,
}


def main(kind: str, name: str, seconds: str) -> None:
    """Run one client."""
    loop = Loop(float(seconds))
    try:
        LOOPS[kind](name, loop)
    except SystemExit as end:
        # react() ends so.
        if end.code:
            raise
    print(loop.told())


if __name__ == "__main__":
    main(*sys.argv[1:])
