"""
How long a write takes until a read sees it on all three replicas.

Each sample is a key of its own, written at the primary; reads without a payload ask all
three for it, again and again, from the moment when the write is sent.
"""

from __future__ import annotations

import random
import selectors
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

from .load import Order, put, start, value_text
from .observing import percentile
from .processes import Node, RunFailed, Sandbox, start_replicas
from .report import Row, row
from .wire import (
    RECV_BYTES,
    Address,
    Answer,
    AnswerReader,
    BrokenAnswer,
    get_request,
    key_path,
    put_request,
)

P99_TARGET_MS, LOADED_P99_TARGET_MS = 20.0, 25.0
PAUSE_S = 0.003
"""Between an answer "not found" and the next question: also the resolution."""
LOST_S = 5.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure."""

    connections: tuple[int, ...] = (1, 32)
    seconds: float = 15.0


QUICK = Plan(seconds=2)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure with each number of writing connections."""
    nodes = start_replicas(sandbox)
    for connections in plan.connections:
        yield from _with_load(nodes, connections, plan.seconds)
    for node in nodes:
        node.stop()


def _with_load(nodes: list[Node], connections: int, seconds: float) -> Iterator[Row]:
    stop = None
    if connections > 1:
        stop = start(Order(nodes, put, seconds, 1.0, connections=connections - 1))
    probe = Probe([node.address for node in nodes])
    samples = probe.run(seconds)
    loaded = stop() if stop is not None else None
    sent = sorted(s.seen_s * 1e3 for s in samples)
    answered = sorted((s.seen_s - s.answered_s) * 1e3 for s in samples)
    besides = (
        f"most {percentile(sent, 100):.1f} ms; "
        f"from the answer p50 {percentile(answered, 50):.1f}, "
        f"p99 {percentile(answered, 99):.1f} ms; {len(samples)} writes"
    )
    if loaded is not None:
        besides += (
            f"; others {loaded.per_s:.0f} writes/s, p50 {loaded.p50_ms:.0f} ms, "
            f"p99 {loaded.p99_ms:.0f} ms, CPU {loaded.cpu_us:.0f} us on three nodes"
        )
    load = f"{connections} writing connection{'' if connections == 1 else 's'}"
    yield row(
        f"visible.{connections}.p50",
        f"write visible on 3 replicas, p50, {load}",
        percentile(sent, 50),
        unit=" ms",
    )
    yield row(
        f"visible.{connections}",
        f"write visible on 3 replicas, p99, {load}",
        percentile(sent, 99),
        unit=" ms",
        at_most=P99_TARGET_MS if loaded is None else LOADED_P99_TARGET_MS,
        besides=besides,
        samples={
            "seen_ms": [round(s.seen_s * 1e3, 2) for s in samples],
            "answered_ms": [round(s.answered_s * 1e3, 2) for s in samples],
        },
    )


@dataclass(frozen=True, slots=True)
class Sample:
    """One write; seconds from when it was sent."""

    answered_s: float
    seen_s: float
    """On the last of the replicas."""


@dataclass(slots=True, eq=False)
class _Line:
    """A connection of the probe."""

    socket: socket.socket
    reader: AnswerReader = field(default_factory=AnswerReader)
    request: bytes = b""
    """Asked again until it is answered with 200; empty: it rests."""
    ask_at: float = 0.0
    """When to ask again; 0 while an answer is due."""
    done_at: float = 0.0


class Probe:
    """Writes one key after the other at the first node and looks for it at all."""

    def __init__(self, nodes: list[Address]) -> None:
        self._selector = selectors.DefaultSelector()
        self._writer = self._line(nodes[0])
        self._readers = [self._line(node) for node in nodes]
        # Not seeded: a second probe would find the keys of the first one at once.
        self._rng = random.Random()

    def _line(self, node: Address) -> _Line:
        made = socket.create_connection(node, LOST_S)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        line = _Line(made)
        self._selector.register(made, selectors.EVENT_READ, line)
        return line

    def run(self, seconds: float) -> list[Sample]:
        """
        Take samples for so long.

        :raises RunFailed: if a write is not seen at all.
        """
        until = time.perf_counter() + seconds
        samples: list[Sample] = []
        while time.perf_counter() < until:
            samples.append(self._sample(f"probe-{len(samples)}-{self._rng.random()}"))
        self._selector.close()
        for line in (self._writer, *self._readers):
            line.socket.close()
        return samples

    def _sample(self, key: str) -> Sample:
        began = time.perf_counter()
        path = key_path(key)
        self._ask(self._writer, put_request(path, value_text(self._rng, 100)))
        for reader in self._readers:
            self._ask(reader, get_request(path))
        lines = (self._writer, *self._readers)
        while not all(line.done_at for line in lines):
            now = time.perf_counter()
            if now - began > LOST_S:
                raise RunFailed(f"a write was not seen everywhere within {LOST_S:g} s")
            resting = [line for line in lines if line.ask_at]
            for line in resting:
                if line.ask_at <= now:
                    self._ask(line, line.request)
            next_at = min((x.ask_at for x in resting if x.ask_at), default=now + 0.1)
            for key_, _ in self._selector.select(max(next_at - now, 0)):
                self._hear(key_.data)
        seen = max(reader.done_at for reader in self._readers)
        return Sample(self._writer.done_at - began, seen - began)

    def _ask(self, line: _Line, request: bytes) -> None:
        line.request, line.ask_at, line.done_at = request, 0.0, 0.0
        line.socket.sendall(request)

    def _hear(self, line: _Line) -> None:
        piece = line.socket.recv(RECV_BYTES)
        if not piece:
            raise BrokenAnswer("a node closed a connection")
        answer: Answer | None = line.reader.feed(piece)
        if answer is None:
            return
        now = time.perf_counter()
        if answer.status in (200, 201):
            line.done_at = now
        elif answer.status == 404:
            line.ask_at = now + PAUSE_S
        else:
            raise RunFailed(f"asked for a fresh key: {answer}")
