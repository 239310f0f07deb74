"""
A node in lockstep: ``python -m bench.bytecodes.node DIRECTORY SEED``.

It runs ``kvs serve`` of the package in that directory, and knows nothing of its
modules.  It replaces only parts of the standard library:

- Each clock shows the time that the driver has sent last.
- Random bytes follow from the seed.
- ``epoll`` returns to the reactor only when the driver gives the node a turn.
- Another thread runs only between two turns, until it ends or waits for work.

The driver is ``lockstep.py``, and standard input is a socket to it.  The node first
sends the descriptor of its ``epoll``, by which the driver sees whether it has events.
After each turn it sends the time of its next timer, and waits for an order.

The code of this folder is not counted.  So while a node counts, this module calls no
function that is written in Python elsewhere.
"""

from __future__ import annotations

import json
import math
import os
import queue
import random
import runpy
import select
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any

from .counter import Counter

ORDER = struct.Struct("cd")
"""What to do, and the time."""
TURN, COUNT, REPORT = b"t", b"c", b"r"
"""Run one turn; begin to count; end that, and send the counts as a line of JSON."""
NEXT_TIMER = struct.Struct("d")
START_S = 1000.0
"""The monotonic clock at the start."""
WALL_AHEAD_S = 1_800_000_000.0


class _Threads:
    """Lets one thread run at a time: the main one, or another while that waits."""

    def __init__(self) -> None:
        self._waiting: list[tuple[Callable[[], bool], threading.Lock]] = []
        """For each thread: whether it can go on, and the lock that it waits for."""
        self._running: int | None = None
        self._has_paused = _held_lock()

    def install(self) -> None:
        """Take control of the threads that start from now on."""
        threads, start, wait = self, threading.Thread.start, threading.Condition.wait

        class Queue(queue.SimpleQueue[object]):
            def get(self, block: bool = True, timeout: float | None = None) -> object:
                if block and self.empty():
                    threads.pause(until=lambda: not self.empty())
                return super().get(block, timeout)

        def start_paused(thread: threading.Thread) -> None:
            work, may_run = thread.run, self._enqueue(lambda: True)

            def run() -> None:
                self._resume(may_run)
                try:
                    work()
                finally:
                    self._let_go()

            _replace(thread, run=run)
            start(thread)

        def wait_freely(condition: threading.Condition, *timeout: float) -> bool:
            # The log's thread waits so.  It returns no result, so it may run freely.
            self._let_go()
            return wait(condition, *timeout)

        _replace(queue, SimpleQueue=Queue)
        _replace(threading.Thread, start=start_paused)
        _replace(threading.Condition, wait=wait_freely)

    def run_all(self) -> None:
        """In the main thread: run the others, one by one, until none can go on."""
        while ready := [entry for entry in self._waiting if entry[0]()]:
            self._waiting.remove(ready[0])
            ready[0][1].release()
            self._has_paused.acquire()

    def pause(self, *, until: Callable[[], bool]) -> None:
        """In another thread: wait until it can go on, and the main thread lets it."""
        if self._running == threading.get_ident():
            may_run = self._enqueue(until)
            self._let_go()
            self._resume(may_run)

    def _enqueue(self, can_go_on: Callable[[], bool]) -> threading.Lock:
        self._waiting.append((can_go_on, may_run := _held_lock()))
        return may_run

    def _resume(self, may_run: threading.Lock) -> None:
        may_run.acquire()
        self._running = threading.get_ident()

    def _let_go(self) -> None:
        if self._running == threading.get_ident():
            self._running = None
            self._has_paused.release()


class _Node:
    """The clock of the process, and the ``epoll`` of its reactor."""

    def __init__(self, driver: socket.socket) -> None:
        self._driver, self._epoll, self._now = driver, select.epoll(), START_S
        self._threads = _Threads()
        folder = str(Path(__file__).parent)
        self._counter = Counter(lambda file: not file.startswith(folder))
        self.register, self.modify = self._epoll.register, self._epoll.modify
        self.unregister = self._epoll.unregister

    def install(self) -> None:
        """Replace the clocks, ``epoll`` and the threads, before Twisted is imported."""
        socket.send_fds(self._driver, [b"e"], [self._epoll.fileno()])
        import_module("selectors")  # It keeps the real epoll, for others than Twisted.
        _replace(select, epoll=lambda *_: self)
        _replace(
            time,
            monotonic=lambda: self._now,
            monotonic_ns=lambda: int(self._now * 1e9),
            perf_counter=lambda: self._now,
            clock_gettime=lambda _: self._now,
            time=lambda: WALL_AHEAD_S + self._now,
            time_ns=lambda: int((WALL_AHEAD_S + self._now) * 1e9),
            # Work takes no time, so none is cut into slices by the machine's speed.
            thread_time=lambda: 0.0,
            process_time=lambda: 0.0,
        )
        self._threads.install()

    def poll(self, timeout_s: float, events_max: int) -> list[tuple[int, int]]:
        """End a turn of the reactor; return the events of the next one."""
        self._threads.run_all()
        due_at = math.inf if timeout_s < 0 else self._now + timeout_s
        self._driver.sendall(NEXT_TIMER.pack(due_at))
        while message := self._driver.recv(ORDER.size, socket.MSG_WAITALL):
            order, self._now = ORDER.unpack(message)
            if order == TURN:
                return self._epoll.poll(0, events_max)
            if order == COUNT:
                self._counter.start()
            else:
                counts = self._counter.stop()
                named = [one._replace(file=_module_path(one.file)) for one in counts]
                self._driver.sendall(json.dumps(named).encode() + b"\n")
        os._exit(1)  # The driver has ended.


def _module_path(file: str) -> str:
    """Return a path without its entry of ``sys.path``, as in any installation."""
    entries = [entry for entry in sys.path if file.startswith(f"{entry}/")]
    return file.removeprefix(max(entries, key=len, default="") + "/")


def _held_lock() -> threading.Lock:
    lock = threading.Lock()
    lock.acquire()
    return lock


def _replace(owner: object, **attributes: Any) -> None:
    for name, value in attributes.items():
        setattr(owner, name, value)


def _seed(seed: str) -> None:
    """Fix all that ``random``, ``secrets`` and ``os.urandom`` draw."""
    rng = random.Random(seed)

    def urandom(size: int) -> bytes:
        return rng.getrandbits(8 * size).to_bytes(size)

    random.seed(urandom(32))
    _replace(os, urandom=urandom)
    _replace(random, _urandom=urandom)


def main(directory: str, seed: str) -> None:
    """Serve until the driver ends."""
    _seed(seed)
    # Nothing else runs during a sync, and no count depends on it.
    _replace(os, fdatasync=lambda _: None)
    _Node(socket.socket(fileno=os.dup(0))).install()
    sys.path.insert(0, directory)
    sys.argv = ["kvs", "serve"]
    runpy.run_module("twisted_kvs", run_name="__main__")


if __name__ == "__main__":
    main(*sys.argv[1:])
