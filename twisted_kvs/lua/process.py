"""
Starts and controls the child process in which the Lua scripts of Redis clients run.

Nothing can interrupt Lua inside a pattern match, its parser or a comparison of long
strings, and a bug in Lua would crash the node.  A child process can always be killed,
and holds no secret.  The node blocks while a script runs, so the script is atomic.
"""

from __future__ import annotations

import gc
import hashlib
import importlib.util
import signal
import socket
import struct
import subprocess
import sys
import time
import weakref
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from msgspec import msgpack
from twisted.logger import Logger

from twisted_kvs.core.errors import (
    BadRequest,
    InternalError,
    KVSError,
    Overloaded,
    TooLarge,
)
from twisted_kvs.core.settings import Settings

from .worker import HEADER, MEMORY_BYTES, OUT_OF_MEMORY

WAIT_S = 2
"""Wall-clock limit for a script, in case the Lua process gets no CPU time."""
MESSAGE_BYTES_MAX = 8 * 2**20
"""
Limit for a script's result or one of its commands; passing it on takes about 20 ms.
"""
LOGGED_BYTES_MAX = 1024
_FIRST_BYTES = 400
"""
The size of the first read of a message from the Lua process: enough for most commands,
and so small that Python allocates it quickly.
"""
_UNWINDING_S = 0.01
"""The CPU time that an aborted Lua script gets to unwind its stack."""
_decode = msgpack.Decoder(list[object]).decode


def _limit(why: str) -> TooLarge:
    return TooLarge(f"{why}; nothing was written")


class _Child:
    """One Lua child process, and the sockets that connect the node to it."""

    def __init__(self) -> None:
        lupa = importlib.util.find_spec("lupa")
        if lupa is None or lupa.origin is None:
            raise InternalError("scripts need the package lupa, which is not installed")
        places = Path(__file__).with_name("worker.py"), Path(lupa.origin).parents[1]
        # With a single socket pair, each read would needlessly wake the other process.
        self._sending, their_input = socket.socketpair()
        self._receiving, their_output = socket.socketpair()
        # A timeout of Python would double the system calls for each command.
        limit = struct.pack("ll", WAIT_S, 0)
        self._sending.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, limit)
        self._receiving.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, limit)
        with their_input, their_output:
            self._process = subprocess.Popen(  # noqa: S603 - no input of clients
                [sys.executable, "-I", "-S", *map(str, places)],
                stdin=their_input.fileno(),
                stdout=their_output.fileno(),
                stderr=subprocess.DEVNULL,
                env={},  # The node's environment has its secrets.
                start_new_session=True,  # Ctrl-C is for the node, which then drains.
            )
        ends = self._sending, self._receiving
        self.end = weakref.finalize(self, self._end, self._process, *ends)
        """Kills the Lua process, and returns its exit status."""

    @staticmethod
    def _end(process: subprocess.Popen[bytes], *ends: socket.socket) -> int:
        process.kill()
        for end in ends:
            end.close()
        return process.wait()

    @property
    def has_ended(self) -> bool:
        return self._process.poll() is not None

    def ask(self, message: bytes, left_s: float) -> tuple[bytes, float]:
        """
        Send a message to the Lua process; return its answer and the CPU time it took.

        :raises OSError: if the process has ended, or is silent for ``WAIT_S``.
        """
        self._sending.sendall(HEADER.pack(len(message), left_s) + message)
        received = self._receive(self._receiving.recv(_FIRST_BYTES), HEADER.size)
        length, took_s = HEADER.unpack_from(received)
        if length > MESSAGE_BYTES_MAX:
            raise _limit(
                f"the limit for a result or command of a script is {MESSAGE_BYTES_MAX} "
                "bytes"
            )
        return self._receive(received, HEADER.size + length)[HEADER.size :], took_s

    def _receive(self, received: bytes, length: int) -> bytes:
        while len(received) < length:
            piece = self._receiving.recv(length - len(received), socket.MSG_WAITALL)
            if not piece:
                raise ConnectionResetError
            received += piece
        return received


class LuaProcess:
    """Runs Lua scripts in a child process, one at a time; starts it on first use."""

    _log = Logger()

    def __init__(self, settings: Settings) -> None:
        self._enabled, self._cpu_s = settings.redis_scripts, settings.script_cpu_s
        self.spent_s = 0.0
        """The CPU time of all scripts and their commands so far, less the
        extensions."""
        self._child: _Child | None = None

    def close(self) -> None:
        """Kill the Lua child process, if one is running."""
        if self._child is not None:
            self._child.end()
        self._child = None

    def check_enabled(self) -> None:
        """Raise ``BadRequest`` if the operator has turned scripts off."""
        if not self._enabled:
            raise BadRequest("scripts are turned off by the setting KVS_REDIS_SCRIPTS")

    def extend(self, seconds: float) -> None:
        """Give the running script more CPU time, by taking it off ``spent_s``."""
        self.spent_s -= seconds

    def compile(self, source: bytes) -> bytes:
        """Check the syntax of a Lua script; return the error, or ``b""`` if none."""
        why = self._talk(["compile", source], lambda *_: None, self.spent_s)
        assert isinstance(why, bytes), why
        return why

    def run(
        self,
        script: Sequence[object],
        call: Callable[[list[bytes], int], object],
        *,
        since_s: float,
    ) -> object:
        """
        Run a Lua script and return its result; ``call`` serves its ``redis.call``.

        ``Lua.run`` in ``commands/store_view.py`` describes the parameters.
        """
        # A full garbage collection of Python can exceed the script's CPU limit.
        collects = gc.isenabled()
        gc.disable()
        try:
            return self._talk(["run", *script], call, since_s)
        finally:
            if collects:
                gc.enable()

    async def run_in_turns(
        self,
        script: Sequence[object],
        call: Callable[[list[bytes], int], Awaitable[object]],
        pause: Callable[[], Awaitable[None]],
    ) -> object:
        """
        Run a script whose commands may wait, while the node serves other clients.  Use
        a new instance, and close it afterwards.

        :param pause: waits until the script may block the node again, which it does for
            at most ``KVS_SCRIPT_CPU_S``.
        """
        self._start()
        message = ["run", *script]
        while self.spent_s < self._cpu_s:
            await pause()
            left_s = self._cpu_s - max(self.spent_s, 0)
            match self._ask(msgpack.encode(message), left_s):
                case [b"result", result]:
                    return result
                case [b"limit", bytes(why)]:
                    raise _limit(why.decode())
                case [b"call", list(words), int(protocol)]:
                    message = [await call(words, protocol)]
                case other:
                    message = [self._serve(other, call)]
        raise self._too_slow()

    def _talk(
        self,
        first: object,
        call: Callable[[list[bytes], int], object],
        since_s: float,
    ) -> object:
        """Send a request to the Lua process, and serve its calls until the result."""
        self.check_enabled()
        if self._child is None or self._child.has_ended:
            self._start()
        message, until = msgpack.encode(first), time.monotonic() + WAIT_S
        self._check_time(since_s, until)
        began = time.thread_time()
        while True:
            answer = self._ask(message, since_s + self._cpu_s - self.spent_s)
            try:
                match answer:
                    case [b"result", result]:
                        return result
                    case [b"limit", bytes(why)]:
                        raise _limit(why.decode())
                self._check_time(since_s, until)
                message = msgpack.encode([self._serve(answer, call)])
            except Exception:
                # Abort the script by a message: a new process takes long to start.
                if answer[0] != b"limit":
                    self._ask(msgpack.encode([]), _UNWINDING_S)
                raise
            finally:
                now = time.thread_time()
                self.spent_s += now - began
                began = now

    def _check_time(self, since_s: float, until: float) -> None:
        if self.spent_s - since_s > self._cpu_s:
            raise self._too_slow()
        if time.monotonic() > until:
            raise _starved()

    def _too_slow(self) -> TooLarge:
        return _limit(
            f"the script has taken more than {self._cpu_s * 1000:.0f} ms of CPU time "
            "(KVS_SCRIPT_CPU_S)"
        )

    def _serve(
        self, request: list[object], call: Callable[[list[bytes], int], object]
    ) -> object:
        match request:
            case [b"call", list(words), int(protocol)]:
                return call(words, protocol)
            case [b"sha1", bytes(text)]:
                return hashlib.sha1(text, usedforsecurity=False).hexdigest()
            case [b"log", bytes(text)]:
                self._log.debug("a script says {text!r}", text=text[:LOGGED_BYTES_MAX])
                return True
        raise AssertionError("the process of scripts has sent an unknown request")

    def _ask(self, message: bytes, left_s: float) -> list[object]:
        assert self._child is not None
        try:
            answer, took_s = self._child.ask(message, max(left_s, 0.001))
        except (OSError, TooLarge) as error:
            self.spent_s += max(left_s, 0)
            status = self._child.end()
            self._start()  # The new process starts up while the node goes on.
            raise self._cause(error, status) from None
        self.spent_s += took_s
        return _decode(answer)

    def _cause(self, error: Exception, status: int | None) -> KVSError:
        if isinstance(error, KVSError):
            return error
        if isinstance(error, BlockingIOError):
            return _starved()
        if status == -signal.SIGPROF:
            return self._too_slow()
        if status == OUT_OF_MEMORY:
            return _limit(f"the script needs more than {MEMORY_BYTES} bytes of memory")
        self._log.warn(
            "the process for Lua scripts has ended with status {status}; a script has "
            "failed, and the next one gets a new process",
            status=status,
        )
        return _limit(f"the Lua interpreter has ended with status {status}")

    def _start(self) -> None:
        self.close()
        try:
            self._child = _Child()
        except OSError as error:
            raise Overloaded(
                f"this node cannot start a process for scripts: {error.strerror}"
            ) from None


def _starved() -> Overloaded:
    return Overloaded("the machine is too busy for the script; nothing was written")
