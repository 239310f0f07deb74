"""
The servers and load generators of a run.

The harness of the tests starts, watches and ends each server.  This module adds what a
measurement needs: times, CPU time, and programs whose output is read.

Invariant: whatever a ``Sandbox`` has started or made is gone when it is closed, however
the run ends in order; all of it is on loopback.
"""

from __future__ import annotations

import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import TypeVar

from tests.process.harness import PROJECT, TWISTD, NodeProcess, clean_environment
from tests.process.pids import end
from twisted_kvs.core.status import Status, parse_status

from .observing import children, cpu_s, rss_bytes
from .wire import Address, BrokenAnswer, Client, Connect, RedisLine, get_request

T = TypeVar("T")
READY_S = 30.0


class RunFailed(Exception):
    """The run cannot go on; one line says why."""


class NotInstalled(Exception):
    """The measurement needs the program that the message names."""


@dataclass(frozen=True, slots=True)
class Installation:
    """The code that a node runs, and its interpreter."""

    name: str
    """How a row calls it."""
    directory: Path = PROJECT
    python: str = sys.executable


OURS = Installation("this checkout")


def installed(program: str) -> bool:
    """Whether a program can be started on this machine."""
    return shutil.which(program) is not None


class Sandbox:
    """A directory, addresses and processes that do not outlive the run."""

    def __init__(self, *, parent: Path, host: str = "") -> None:
        """
        Prepare; nothing is made before it is entered.

        :param parent: where the directory of the run is made: the disk that counts.
        :param host: the loopback address of its servers; by default a random one.
        """
        self._parent = parent
        self._programs: list[subprocess.Popen[bytes]] = []
        self._servers: list[NodeProcess] = []
        # Nobody else listens there, and no outgoing connection takes the ports.
        rng = random.SystemRandom()
        self.host = host or f"127.{rng.randrange(64, 250)}.{rng.randrange(250)}.1"
        self._port = 18080
        self.directory: Path

    def __enter__(self) -> Sandbox:
        self.directory = Path(tempfile.mkdtemp(prefix="kvs-bench-", dir=self._parent))
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """End all processes and remove the directory."""
        for program in list(self._programs):
            self.end(program)
        for server in self._servers:
            _kill(server)
        shutil.rmtree(self.directory, ignore_errors=True)

    def address(self) -> Address:
        """Give an address that nothing else in this run has."""
        self._port += 1
        return Address(self.host, self._port)

    def addresses(self, count: int) -> list[Address]:
        return [self.address() for _ in range(count)]

    def serve(self, server: NodeProcess, stdin: int = subprocess.DEVNULL) -> None:
        """Start a server, and return at once."""
        self._servers.append(server)
        server.start(stdin)

    def spawn(
        self,
        arguments: Sequence[str],
        *,
        program: str = sys.executable,
        settings: Mapping[str, str] | None = None,
        piped: bool = False,
    ) -> subprocess.Popen[bytes]:
        """
        Start a program that is no server, such as a load generator.

        :param arguments: of the program.
        :param program: by default the Python interpreter.
        :param settings: added to the environment, which has none of a node's own.
        :param piped: whether this process writes its input and reads its output.
        :raises NotInstalled: if there is no such program.
        """
        if not installed(program):
            raise NotInstalled(program)
        stream = subprocess.PIPE if piped else subprocess.DEVNULL
        process = subprocess.Popen(
            [program, *arguments],
            stdin=stream,
            stdout=stream,
            stderr=None if piped else stream,
            cwd=self.directory,
            env=clean_environment(settings or {}),
            # An interrupt is for the run; it ends the others itself.  No session:
            # some kernels share a core among sessions first, others among threads.
            process_group=0,
        )
        self._programs.append(process)
        return process

    def end(self, process: subprocess.Popen[bytes]) -> None:
        """Kill a program of ``spawn``, and its children, which share its group."""
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        for pipe in (process.stdin, process.stdout):
            if pipe is not None:
                with suppress(OSError):
                    pipe.close()
        if process in self._programs:
            self._programs.remove(process)

    def output(self, process: subprocess.Popen[bytes], within_s: float) -> bytes:
        """
        Wait for the end of a piped process, and return what it has printed.

        :raises RunFailed: if it fails or takes longer.
        """
        try:
            output, _ = process.communicate(timeout=within_s)
        except subprocess.TimeoutExpired:
            raise RunFailed(f"no end within {within_s:g} s: {process.args!r}") from None
        finally:
            self.end(process)
        if process.returncode != 0:
            raise RunFailed(f"exit status {process.returncode}: {process.args!r}")
        return output


def _kill(server: NodeProcess) -> None:
    """Kill a server, and its children, which it can then not end."""
    started = children(server.pid) if server.is_running else []
    server.discard()
    for pid in started:
        with suppress(ProcessLookupError):
            end(pid)


class _Process(NodeProcess):
    """A server whose command begins with its program."""

    def command_line(self) -> list[str]:
        return list(self.command)


@dataclass(slots=True)
class Node:
    """One ``twistd kvs``, or a server that it is compared with."""

    sandbox: Sandbox
    address: Address
    """Its name, and where it listens."""
    directory: Path | None
    """Of its store; None: memory only."""
    view: Sequence[Address] = ()
    replicas: int = 1
    redis: Address | None = None
    """Its Redis port, if it has one."""
    settings: Mapping[str, str] | None = None
    """More of the environment."""
    installation: Installation = OURS
    process: NodeProcess = field(init=False, repr=False, compare=False)
    """Set by each start."""
    started_at: float = 0.0
    """Monotonic seconds, just before the process was made."""

    def start(self) -> Node:
        """Start the process; returns at once."""
        settings = {"PYTHONPATH": str(self.installation.directory), **self._settings()}
        command = [self.installation.python, *TWISTD, "kvs"]
        return self._serve(_Process(self.sandbox.directory, settings, command=command))

    def start_as(self, arguments: Sequence[str], stdin: socket.socket) -> Node:
        """Start a Python program of this checkout, which is to run the node."""
        command = [self.installation.python, *arguments]
        process = _Process(self.sandbox.directory, self._settings(), command=command)
        return self._serve(process, stdin.fileno())

    def _settings(self) -> dict[str, str]:
        view = self.view or [self.address]
        settings = {
            "K": str(self.replicas),
            "VIEW": ",".join(member.name for member in view),
            "IPPORT": self.address.name,
            # Nobody is to go elsewhere.
            "KVS_DRAIN_S": "0",
            "KVS_DATA_DIR": "" if self.directory is None else str(self.directory),
            **(self.settings or {}),
        }
        if self.redis is not None:
            host, port = self.redis
            settings["KVS_REDIS_LISTEN"] = f"tcp:{port}:interface={host}"
        return settings

    def start_other(self, program: str, arguments: Sequence[str]) -> Node:
        """
        Start another server in place of a node; returns at once.

        :raises NotInstalled: if there is no such program.
        """
        if not installed(program):
            raise NotInstalled(program)
        # The harness names a process and its log after this variable.
        settings, command = {"IPPORT": self.address.name}, [program, *arguments]
        directory = self.sandbox.directory
        return self._serve(_Process(directory, settings, command=command))

    def _serve(self, process: NodeProcess, stdin: int = subprocess.DEVNULL) -> Node:
        self.process, self.started_at = process, time.monotonic()
        self.sandbox.serve(process, stdin)
        return self

    @property
    def pid(self) -> int:
        return self.process.pid

    def ready(self, *, request: bytes = b"", every_s: float = 0.005) -> float:
        """
        Wait for the first answer.

        :param request: asked again and again; default: who are you.
        :returns: when it came, monotonic seconds.
        :raises RunFailed: if none comes; with the end of the log.
        """
        request = request or get_request("/kv-store/get_node_details")
        with Client(self.address) as client:
            return self.until(
                "its first answer", lambda: client.ask(request), every_s=every_s
            )[0]

    def until(
        self,
        what: str,
        look: Callable[[], T | None],
        *,
        within_s: float = READY_S,
        every_s: float = 0.02,
    ) -> tuple[float, T]:
        """
        Wait until ``look`` finds something; what cannot be asked is asked again.

        :returns: when it was found, monotonic seconds, and what.
        :raises RunFailed: if that takes too long or the process has ended.
        """
        deadline = time.monotonic() + within_s
        while time.monotonic() < deadline:
            with suppress(OSError, BrokenAnswer):
                found = look()
                if found is not None:
                    return time.monotonic(), found
            if not self.process.is_running:
                raise RunFailed(f"a server has ended:\n{self.process.tail()}")
            time.sleep(every_s)
        raise RunFailed(f"no {what} within {within_s:g} s:\n{self.process.tail()}")

    def until_serving(self) -> None:
        """Wait until it answers and has caught up with the others."""
        with self.client() as client:

            def serving() -> bool | None:
                return status(client).standing == "serving" or None

            self.until("standing 'serving'", serving)

    def client(self) -> Client:
        return Client(self.address)

    def stop(self) -> float:
        """End it in order, if it runs; return how long that took."""
        began = time.monotonic()
        try:
            if self.process.is_running:
                self.process.stop()
        except AssertionError as error:
            raise RunFailed(str(error)) from None
        return time.monotonic() - began

    def kill(self) -> None:
        _kill(self.process)

    def cpu_s(self) -> float:
        return cpu_s(self.pid)

    def pids(self) -> list[int]:
        return [self.pid, *children(self.pid)]

    def keep_to(self, cores: list[int]) -> None:
        """Let all threads of all processes run on these cores only."""
        for pid in self.pids():
            for thread in Path(f"/proc/{pid}/task").iterdir():
                with suppress(ProcessLookupError):
                    os.sched_setaffinity(int(thread.name), cores)

    def rss_bytes(self) -> int:
        return rss_bytes(self.pid)


def start_node(
    sandbox: Sandbox,
    settings: Mapping[str, str] | None = None,
    *,
    installation: Installation = OURS,
) -> Node:
    """Start a single durable node with a Redis port, and wait until it serves."""
    [node] = start_replicas(sandbox, 1, settings=settings, installation=installation)
    return node


def replicas(
    sandbox: Sandbox,
    count: int,
    *,
    settings: Mapping[str, str] | None,
    installation: Installation,
) -> list[Node]:
    """Return durable nodes that all hold every key; none is started yet."""
    view = sandbox.addresses(count)
    return [
        Node(
            sandbox,
            address,
            sandbox.directory / str(address.port),
            view=view,
            replicas=count,
            redis=sandbox.address(),
            settings=settings,
            installation=installation,
        )
        for address in view
    ]


def start_replicas(
    sandbox: Sandbox,
    count: int = 3,
    *,
    settings: Mapping[str, str] | None = None,
    installation: Installation = OURS,
) -> list[Node]:
    """Start nodes that all hold every key; return them serving, the primary first."""
    nodes = replicas(sandbox, count, settings=settings, installation=installation)
    for node in nodes:
        node.start()
    for node in nodes:
        node.until_serving()
    return primary_first(nodes)


def primary_first(
    nodes: Sequence[Node], connect: Connect = socket.create_connection
) -> list[Node]:
    """
    Wait until all nodes of a cluster name the same primary; return them with it first.

    The node that catches up first becomes the primary, so the view does not tell.
    """

    def named_by(node: Node) -> Address | None:
        with closing(RedisLine(node.redis, connect=connect)) as line:
            found = line.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "kvs")
        return Address(found[0].decode(), int(found[1])) if found else None

    def agreed() -> Address | None:
        first, *others = map(named_by, nodes)
        return first if all(other == first for other in others) else None

    if len(nodes) == 1:
        return list(nodes)
    _, primary = nodes[0].until("agreement on the primary", agreed)
    return sorted(nodes, key=lambda node: node.redis != primary)


def status(client: Client) -> Status:
    """
    Ask a node how it stands.

    :raises OSError: if it does not answer.
    """
    answer = client.succeed(get_request("/kvs/status"))
    return parse_status(json.loads(answer.body))
