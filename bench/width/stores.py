"""What a job talks to: one Redis, or the nodes of a checkout."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import suppress
from http.client import HTTPConnection
from resource import RUSAGE_CHILDREN, getrusage

from ..alternatives import start_redis
from ..observing import tree_cpu_s
from ..processes import OURS, Installation, Node, Sandbox, primary_first, start_replicas
from ..wire import JSON, BrokenAnswer, RedisLine

REPLY_S = 600.0


class Store:
    """New servers, with a connection to the primary."""

    def __init__(
        self, sandbox: Sandbox, installation: Installation | None, nodes: int
    ) -> None:
        """
        Start the servers, and wait until they serve.

        :param installation: of the nodes and their clients; None: one Redis.
        """
        self.is_redis = installation is None
        self._sandbox, self._installation = sandbox, installation or OURS
        # As in an installed package, a program finds its bytecode after its first run.
        self._settings = {"PYTHONDONTWRITEBYTECODE": ""}
        self._ended_s = self._idle_cores = 0.0
        self._servers = (
            [start_redis(sandbox)]
            if self.is_redis
            else start_replicas(
                sandbox, nodes, settings=self._settings, installation=self._installation
            )
        )
        self.line = self._connect()
        if self.is_redis:
            # Else one job would pay for rewriting the log of all before it.
            self.line.call("CONFIG", "SET", "auto-aof-rewrite-percentage", 0)

    @property
    def primary(self) -> Node:
        return self._servers[0]

    def _connect(self) -> RedisLine:
        def connect() -> RedisLine:
            line = RedisLine(self.primary.redis, REPLY_S)
            # This also starts the Lua process, which no job should pay for.
            line.call("EVAL", "return redis.call('DEL', 'none')", 0)
            return line

        return self.primary.until("primary", connect)[1]

    def restart(self) -> None:
        """Kill all nodes, start them again, and wait until they serve."""
        self.line.close()
        for node in self._servers:
            self._ended_s += tree_cpu_s(node.pid)
            node.kill()
        for node in self._servers:
            node.start()
        for node in self._servers:
            node.until_serving()
        self._servers = primary_first(self._servers)
        self.line = self._connect()

    def http(self) -> HTTPConnection:
        """Return a new connection to the primary."""
        return HTTPConnection(*self.primary.address, timeout=REPLY_S)

    def python(self, *arguments: str) -> bytes:
        """Run a program of the checkout, whose CPU time counts; return its output."""
        settings = self._settings | {
            "KVS_NODE": self.primary.address.name,
            "PYTHONPATH": str(self._installation.directory),
        }
        before_s = _children_s()
        program = self._sandbox.spawn(
            arguments, program=self._installation.python, settings=settings, piped=True
        )
        output = self._sandbox.output(program, REPLY_S)
        self._ended_s += _children_s() - before_s
        return output

    def cpu_s(self) -> float:
        """Read a clock that counts the CPU time of all processes, less the idle use."""
        spent_s = self._ended_s + sum(tree_cpu_s(one.pid) for one in self._servers)
        return spent_s - self._idle_cores * time.monotonic()

    def measure_idle_use(self, seconds: float) -> None:
        """Find what the servers use without a job; call it once, while they rest."""
        before_s, began = self.cpu_s(), time.monotonic()
        time.sleep(seconds)
        self._idle_cores = (self.cpu_s() - before_s) / (time.monotonic() - began)

    def written_at(self) -> float:
        """
        Return the Unix time at which a node has last written to its disk.

        Asking for the status would cost the node CPU time.  For Redis it is always 0,
        because Redis does its work before it replies.
        """
        return max((file.st_mtime for file in self._files("*")), default=0)

    def is_clean(self) -> bool:
        """Whether all nodes have emptied their logs, which ends their clean-up."""
        logs = *self._files("*-wal"), *self._files("*.commits")
        return not any(log.st_size for log in logs)

    def _files(self, pattern: str) -> Iterator[os.stat_result]:
        for directory in filter(None, (one.directory for one in self._servers)):
            for path in directory.glob(pattern):
                with suppress(FileNotFoundError):
                    yield path.stat()


def fetch(
    connection: HTTPConnection, path: str, body: str | None = None, kind: str = JSON
) -> bytes:
    """
    Send a GET, or a POST with a body; return the body of the answer.

    :raises BrokenAnswer: unless the status is 2xx.
    """
    method = "GET" if body is None else "POST"
    connection.request(method, path, body, {"Content-Type": kind})
    answer = connection.getresponse()
    text = answer.read()
    if answer.status // 100 != 2:
        raise BrokenAnswer(f"status {answer.status}: {text!r:.200}")
    return text


def _children_s() -> float:
    used = getrusage(RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime
