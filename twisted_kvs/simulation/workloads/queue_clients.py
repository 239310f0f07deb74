"""
Producers and consumers of job queues, at the Redis ports.

Each client is a generator with a connection of its own, and runs beside the later
operations of the history.  ``checks/queues.py`` judges the record of their calls.

Rule: R42, sequences and rows.
"""

from __future__ import annotations

import math
from collections.abc import Generator, Sequence
from dataclasses import dataclass, field
from itertools import count
from random import Random
from typing import TypeAlias

from twisted_kvs.simulation.model.jobs import (
    LINE,
    MOVED,
    QUEUE,
    SCORED,
    Act,
    QueueCall,
    job,
    jobs_in,
)
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
    encode_command,
)

from .clients import Clients


@dataclass(frozen=True, slots=True)
class Move:
    """A client connects to another node; it ends if that is down or suspended."""

    node: int


Script: TypeAlias = Generator[QueueCall | Move | float, object, None]
"""A client: it yields a call and is sent the reply, or yields the seconds of a
pause."""
SIZES = (0, 0, 200, 200, 900, 900, 2100)
"""The bytes of elements, from each size class of lists.  The largest size does not fit
under the list's own key, and so is always stored in a row, an internal key."""
PAUSES_S = (0, 0, 0.002, 0.02, 0.15, 0.6)
TIMEOUTS_S = (0, 0, 0.01, 0.2, 1.5)
BURST = 12
"""The jobs that ``work_off`` pushes at once.  It runs before any fault, so the checker
gets cheap cases without an excuse."""
FINISH_S = 70.0
"""The time in which a client must finish in a healed cluster, unless it blocks
forever."""


def call_of(act: Act, key: str, *commands: str, left: bool = True) -> QueueCall:
    """
    Return a call of commands with spaces between words; several are a transaction.
    """
    lines = commands if len(commands) == 1 else ("MULTI", *commands, "EXEC")
    return QueueCall(act, key, [line.encode().split() for line in lines], left)


@dataclass(eq=False, slots=True)
class _Worker:
    number: int
    script: Script
    process: Process
    redis: SimulatedRedisClient
    patience_s: float
    """How long it waits for a reply before it closes its connection."""
    due_at: float = 0.0
    """When its pause ends, or it gives up waiting for a reply."""
    call: QueueCall | None = None
    replies: list[object] = field(default_factory=list)


class ScriptedClients:
    """Runs the scripts of clients, and records their calls."""

    def __init__(self, testbed: Testbed, clients: Clients) -> None:
        self._testbed, self._cluster, self._http = testbed, testbed.cluster, clients
        self._monitor = testbed.monitor
        self.calls: list[QueueCall] = []
        self._clients: list[_Worker] = []
        self._jobs, self._numbers = count(1), count(1)
        self._is_held = self._skips_pauses = False

    def push(
        self, rng: Random, key: str, size: int, *, left: bool, sizes: Sequence[int] = ()
    ) -> QueueCall:
        """Return a push of ``size`` new jobs, by default of two of the ``SIZES``."""
        name = "ZADD" if key == SCORED else "LPUSH" if left else "RPUSH"
        call = call_of(Act.PUSH, key, f"{name} {key}", left=name == "LPUSH")
        sizes = sizes or rng.sample(SIZES, 2)
        call.jobs = [next(self._jobs) for _ in range(size)]
        for number in call.jobs:
            score = [b"%d" % number] if key == SCORED else []
            call.commands[0] += *score, job(number, rng.choice(sizes))
        return call

    def connect(self, node: int, script: Script, patience_s: float = math.inf) -> None:
        """Connect a client to a node or its twin, unless that is down or suspended."""
        if self._connect(node, script, patience_s):
            self.on_time_step()

    def _connect(self, node: int, script: Script, patience_s: float) -> bool:
        name, number = self._testbed.at(node), next(self._numbers)
        running = [p for p in self._cluster.processes if p.name == name]
        if running and (process := running[number % len(running)]).paused_at is None:
            redis = self._testbed.connect(process)
            self._clients.append(_Worker(number, script, process, redis, patience_s))
            return True
        return False

    def hold(self) -> None:
        """Keep the clients in their next pause until ``hurry`` is called."""
        self._is_held = True

    def hurry(self) -> None:
        """Let the clients go on, and without pauses."""
        self._is_held, self._skips_pauses = False, True
        for client in self._clients:
            client.due_at = client.due_at if client.call else 0.0

    def on_time_step(self) -> None:
        """
        Let all clients take replies and send calls; call this after every time step.
        """
        now = self._cluster.clock.seconds()
        for client in tuple(self._clients):
            self._receive(client)
            if client.process.paused_at is not None or client.process.busy_until:
                continue
            if client.redis.closed or (client.call and client.due_at <= now):
                self._close(client)
            elif client.due_at <= now and (client.replies or not self._is_held):
                self._go_on(client, now)

    def _receive(self, client: _Worker) -> None:
        if (call := client.call) is None:
            return
        client.replies += client.redis.received()
        if len(client.replies) == len(call.commands):
            errors = [one for one in client.replies if isinstance(one, RefusedCommand)]
            call.answered, call.error = not errors, str(errors[0]) if errors else ""
            call.jobs = call.jobs or jobs_in(client.replies)
            call.reply, call.missed = client.replies[-1], client.replies == [0]
            self._end_call(client)
            self._testbed.monitor.promises.answered(client.process.node, call)

    def _end_call(self, client: _Worker) -> None:
        if client.call is not None:
            client.due_at = client.call.ended = self._cluster.clock.seconds()
            if self._http.observe is not None:
                self._http.observe(str(client.call))
            client.call = None

    def _go_on(self, client: _Worker, now: float) -> None:
        replies, client.replies = client.replies, []
        try:
            step = client.script.send(replies[-1] if replies else None)
        except StopIteration:
            self._close(client)
            return
        if isinstance(step, Move):
            self._close(client)
            self._connect(step.node, client.script, client.patience_s)
            self._cluster.clock.callLater(0, lambda: None)
            return
        if isinstance(step, QueueCall):
            wait_s = client.patience_s
        else:
            wait_s = 0 if self._skips_pauses else step
        client.due_at = now + wait_s
        if wait_s < math.inf:
            # Add an empty timer: virtual time jumps from timer to timer.
            self._cluster.clock.callLater(wait_s, lambda: None)
        if isinstance(step, QueueCall):
            step.connection, step.node = client.number, client.process.name
            step.sent, client.call = now, step
            self.calls.append(step)
            client.redis.write(b"".join([encode_command(*c) for c in step.commands]))

    def _close(self, client: _Worker) -> None:
        self._end_call(client)
        self._clients.remove(client)
        client.redis.hang_up()

    def on_process_end(self, process: Process) -> None:
        """End the clients of a process that ends; they get the replies it has sent."""
        for client in [one for one in self._clients if one.process is process]:
            self._receive(client)
            self._end_call(client)
            self._clients.remove(client)

    def finish(self, linger_s: float = 0.0) -> None:
        """Wait for all clients; those that block forever leave after ``linger_s``."""

        def all_block() -> bool:
            return all(c.call and c.call.timeout_s == math.inf for c in self._clients)

        if not self._cluster.advance(FINISH_S, until=all_block):
            calls = [str(one.call) for one in self._clients]
            raise Violation("queues", f"no reply in a healed cluster: {calls}")
        self._cluster.advance(linger_s, until=lambda: not self._clients)
        for client in tuple(self._clients):
            self._receive(client)
            self._close(client)


class QueueClients(ScriptedClients):
    """The operations that start producers and consumers."""

    @operation
    def produce(self, node: int, draw: int) -> None:
        """Start a client that pushes several jobs to a list, and may then read it."""
        self.connect(node, self._producer(Random(draw), QUEUE, (2, 5, 9)))
        self._cluster.advance(0.02)

    @operation
    def work_queue(self, draw: int) -> None:
        """Producers and consumers begin at several nodes; some consumers hang up."""
        rng, nodes = Random(draw), len(self._testbed.names)
        key, first = rng.choice((*[QUEUE] * 5, SCORED)), rng.randrange(nodes)
        for node in range(first, first + min(nodes, 3)):
            patience_s = rng.choice((*[math.inf] * 9, 0.002, 0.005, 0.1))
            self.connect(node, self._consumer(Random(rng.random()), key), patience_s)
        for node in rng.sample(range(nodes), rng.randint(1, 2)):
            self.connect(node, self._producer(Random(rng.random()), key, (1, 2, 5)))
        trips_s = rng.randrange(4) * self._cluster.network.round_trip_s
        self._cluster.advance(rng.choice((0.003, 0.01, 0.02, 0.05, 0.2)) + trips_s)

    @operation
    def line_up(self, draw: int) -> None:
        """
        Three clients block on one list, one after the other; later, two elements are
        pushed.
        """
        rng, trip_s = Random(draw), self._cluster.network.round_trip_s

        def trickle() -> Script:
            for _ in range(2):
                yield rng.choice((0.01, 0.4, 1.2))
                yield self.push(rng, LINE, 1, left=True)

        for _ in range(3):
            self.connect(rng.randrange(60), self._block(rng, LINE, 0))
            self._cluster.advance(0.11 + 3 * trip_s)
        self.connect(rng.randrange(60), trickle())

    @operation
    def work_off(self, draw: int) -> None:
        """Two consumers repeat BRPOP until they have taken a burst of pushed jobs."""
        rng = Random(draw)

        def work() -> Script:
            for _ in range(BURST // 2):
                call = call_of(Act.POP, LINE, f"BRPOP {LINE} 1.5", left=False)
                call.timeout_s = 1.5
                yield call

        for script in work(), work(), _once(self.push(rng, LINE, BURST, left=True)):
            self.connect(rng.randrange(60), script)

    @operation
    def clear_queue(self, node: int, draw: int) -> None:
        """A client deletes or trims the job queue, with or without reading it first."""
        calls = (
            call_of(Act.CLEAR, QUEUE, f"DEL {QUEUE}"),
            call_of(Act.CLEAR, QUEUE, f"LTRIM {QUEUE} 1 -3"),
            call_of(Act.TAKE, QUEUE, f"LRANGE {QUEUE} 0 -1", f"DEL {QUEUE}"),
            call_of(Act.TAKE, QUEUE, f"LRANGE {QUEUE} 0 2", f"LTRIM {QUEUE} 3 -1"),
        )
        self.connect(node, _once(calls[draw % len(calls)]))

    def produce_twice(self, node: int, draw: int, *, pause_s: float) -> None:
        """Start a client that pushes, pauses, pushes again and reads the list."""
        rng = Random(draw)

        def script() -> Script:
            yield self.push(rng, QUEUE, 2, left=bool(draw % 2))
            yield pause_s
            yield self.push(rng, QUEUE, 2, left=bool(draw % 2))
            yield call_of(Act.READ, QUEUE, f"LRANGE {QUEUE} 0 -1")

        self.connect(node, script())

    def _producer(self, rng: Random, key: str, counts: tuple[int, ...]) -> Script:
        for _ in range(rng.choice((1, 2, 2))):
            yield self.push(rng, key, rng.choice(counts), left=rng.random() < 0.5)
            yield rng.choice(PAUSES_S)
        if key != SCORED and rng.random() < 0.5:
            yield call_of(Act.READ, key, f"LRANGE {key} 0 -1")

    def _consumer(self, rng: Random, key: str) -> Script:
        for _ in range(rng.randint(1, 2)):
            if key == SCORED or rng.random() < 0.55:
                yield from self._block(rng, key, rng.choice(TIMEOUTS_S))
            else:
                pop = f"{rng.choice('LR')}POP {key}"
                pops = rng.choice(([pop], [pop], [f"{pop} 3"], [pop, pop]))
                yield call_of(Act.POP, key, *pops, left=pop[0] == "L")
            yield rng.choice(PAUSES_S)

    def _block(self, rng: Random, key: str, timeout_s: float) -> Script:
        end = "LEFT" if key == SCORED else rng.choice(("LEFT", "RIGHT"))
        pop, move = f"B{end[0]}POP {key}", f"BLMOVE {key} {MOVED} {end} LEFT"
        chosen = f"BZPOPMIN {key}" if key == SCORED else rng.choice((pop, pop, move))
        call = call_of(Act.POP, key, f"{chosen} {timeout_s}", left=end == "LEFT")
        call.timeout_s = timeout_s or math.inf
        element = yield call
        if isinstance(element, bytes):
            words = [b"LREM", MOVED.encode(), b"1", element]
            yield QueueCall(Act.FINISH, MOVED, [words], jobs=call.jobs)


def _once(call: QueueCall) -> Script:
    yield call
