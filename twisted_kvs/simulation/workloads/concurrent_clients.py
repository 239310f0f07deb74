"""Redis clients that send pipelines concurrently, until all are answered."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import count
from typing import NamedTuple

from twisted_kvs.simulation.checks.refusals import Requires
from twisted_kvs.simulation.excuses.reply_limits import BUSY_S
from twisted_kvs.simulation.model.linearizability import RaceCall
from twisted_kvs.simulation.testbed import Testbed
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.redis_calls import RacingClient
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
)

LIMIT_S = 2 * BUSY_S
"""Seconds within which all calls of one set of concurrent clients must end."""
_HARMLESS = frozenset({"GET", "PUBLISH", "READONLY"})
"""The commands that need neither a disk nor the primary."""


class _RacingClient(NamedTuple):
    process: Process
    redis: SimulatedRedisClient
    racer: RacingClient


class ConcurrentClients:
    """
    A set of Redis clients that run concurrently, each with its own pipelines.

    What they send to a busy process waits until that process is free.
    """

    def __init__(self, testbed: Testbed, tick: Callable[[], int] | None = None) -> None:
        """
        :param tick: gives the time when each call is sent and answered; None: a new
            counter, so these calls are not ordered against those of other clients.
        """
        self._testbed = testbed
        self._tick = tick or count().__next__
        self._clients: list[_RacingClient] = []
        self._sent_at: dict[RacingClient, float] = {}
        self._queue_errors: dict[RacingClient, object] = {}
        """For each client, the error that a command got between MULTI and EXEC; it says
        why EXEC will be aborted."""

    def awake(self) -> list[Process]:
        """Return the processes that run and are not suspended, without twins."""
        indexes = range(len(self._testbed.names))
        return list(filter(None, map(self._testbed.awake, indexes)))

    def add(
        self, process: Process, pipelines: Iterable[Sequence[RaceCall]]
    ) -> RacingClient:
        """Connect a client; more pipelines may be appended to it during ``run``."""
        racer = RacingClient(pipelines, self._tick)
        self._clients.append(
            _RacingClient(process, self._testbed.connect(process), racer)
        )
        return racer

    def run(self, on_time_step: Callable[[], None], *, least_s: float = 0.0) -> None:
        """
        Let time pass until all pipelines are answered; then disconnect the clients.

        :param on_time_step: called after every time step, before the clients send.
        :param least_s: the clients stay at least this long.
        """
        cluster = self._testbed.cluster
        until = cluster.clock.seconds() + least_s

        def step() -> bool:
            self._clients = [one for one in self._clients if self._receive(one)]
            on_time_step()
            for one in self._clients:
                if one.racer.pipelines and not one.racer.awaited:
                    self._send(one)
            is_waiting = any(one.racer.awaited for one in self._clients)
            return not is_waiting and cluster.clock.seconds() >= until

        if not (step() or cluster.advance(LIMIT_S, until=step)):
            waiting = [one.process.name for one in self._clients if one.racer.awaited]
            raise Violation("answers", f"no reply from {waiting} in {LIMIT_S} s")
        for one in self._clients:
            one.redis.hang_up()
        self._clients.clear()

    def _send(self, client: _RacingClient) -> None:
        cluster = self._testbed.cluster
        self._sent_at[client.racer] = cluster.clock.seconds()
        write = partial(client.redis.write, client.racer.send())
        if not cluster.network.queue_if_suspended(client.process.boot_id, write):
            write()
            self._testbed.monitor.record_writes()

    def _receive(self, client: _RacingClient) -> bool:
        """Receive and check new replies; return whether the client is connected."""
        for reply in client.redis.received():
            call = client.racer.receive(reply)
            if call is None and isinstance(reply, RefusedCommand):
                self._queue_errors[client.racer] = reply
            elif call is not None:
                names = {words[0] for c in client.racer.sent for words in c.wire()}
                self._testbed.monitor.refusals.check(
                    client.process.name,
                    self._queue_errors.pop(client.racer, call.reply),
                    sent=self._sent_at[client.racer],
                    needs=Requires.NOTHING if names <= _HARMLESS else Requires.DECISION,
                    what=call,
                )
                self._testbed.monitor.sites.check_local(
                    client.process.name,
                    call,
                    words=[word for words in call.commands for word in words],
                    sent=self._sent_at[client.racer],
                    plain=names <= _HARMLESS,
                )
        is_up = client.process in self._testbed.cluster.processes
        if is_up and client.redis.closed:
            client.redis.hang_up()
        return is_up and not client.redis.closed
