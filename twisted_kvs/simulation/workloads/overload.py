"""
The overload workload: many Redis clients run slow scripts that block their node.

A busy node is slow, not wrong.  Commands stay linearizable, a lock has one winner, no
command is refused, the node answers between its scripts, and no node is believed dead
because of them.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import count
from random import Random

from twisted_kvs.core.causality import Name
from twisted_kvs.simulation.checks.monitor import ANSWER_S
from twisted_kvs.simulation.checks.refusals import ErrorKind, kind_of
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.promises import BELIEVED_DEAD, NO_ORDER, SETTLED_S
from twisted_kvs.simulation.model.linearizability import RaceCall, demand_order
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.redis_calls import RacingClient
from twisted_kvs.simulation.world.redis_client import RefusedCommand

from .clients import Clients
from .concurrent_clients import ConcurrentClients
from .redis_races import RedisRaces

CLIENTS_PER_KEY_MAX = 6
"""The most clients of one key: each client without a result may double the search for
an order."""


class Overload:
    """Redis clients that overload nodes, and the checks under that load."""

    def __init__(
        self, testbed: Testbed, clients: Clients, redis_races: RedisRaces
    ) -> None:
        self._testbed, self._clients, self._redis_races = testbed, clients, redis_races
        self._serial = count(1).__next__
        self._suspected: dict[tuple[Name, Name], bool] = {}
        """For each node and running peer: whether it has believed the peer dead."""

    @operation
    def busy(self, clients: int, ms: int, draw: int) -> None:
        """
        Redis clients run scripts of ``ms`` each, and race for locks meanwhile.

        :param draw: decides their nodes, and how many scripts each one sends.
        """
        testbed, rng = self._testbed, Random(draw)
        self._clients.finish()
        self._redis_races.finish()
        crowd = ConcurrentClients(testbed)
        awake, since = self._members(crowd), testbed.cluster.clock.seconds() - SETTLED_S
        if not awake:
            return
        nodes = rng.choice((awake, awake, [rng.choice(awake)]))
        rounds = rng.choice((1, 1, 2))
        self._suspected.clear()
        races: dict[str, list[RacingClient]] = {}
        homes: dict[str, Process] = {}
        for first in range(0, clients, CLIENTS_PER_KEY_MAX):
            key = f"busy{self._serial()}"
            homes[key] = nodes[(draw + len(races)) % len(nodes)]
            rivals = self._with_primary_of(homes[key], nodes, key)
            races[key] = [
                crowd.add(rng.choice(rivals), self._script(key, ms, rounds))
                for _ in range(min(CLIENTS_PER_KEY_MAX, clients - first))
            ]
        crowd.run(self._on_time_step)
        for key, racers in races.items():
            members = self._members(crowd)
            for process in self._with_primary_of(homes[key], members, key)[:1]:
                racers.append(crowd.add(process, self._script(key, 0, 1)))
        crowd.run(self._on_time_step)
        evicted = testbed.monitor.evictions.any_since
        keys = [key for key in races if not evicted(since, [key, f"{key}.lock"])]
        self._check([races[key] for key in keys], since)

    def _with_primary_of(
        self, home: Process, nodes: list[Process], key: str
    ) -> list[Process]:
        """
        Return the ``nodes`` whose scripts are ordered with the scripts at ``home``.
        """
        cluster, sites = self._testbed.cluster, self._testbed.monitor.sites
        if cluster.settings.redis_local or not cluster.sites:
            return nodes
        return [x for x in nodes if sites.share_order(x.name, home.name, key)]

    def _members(self, crowd: ConcurrentClients) -> list[Process]:
        """Return the awake processes, except those that are not added yet."""
        timeline = self._testbed.timeline
        return [
            process
            for process in crowd.awake()
            if not timeline.find(
                [Cause.NOT_ADDED], since=timeline.now, node=process.name
            )
        ]

    def _check(self, races: Sequence[Sequence[RacingClient]], since: float) -> None:
        find, judges = self._testbed.timeline.find, self._testbed.verdicts.judges
        for pair, is_suspected in sorted(self._suspected.items()):
            faults = (find(BELIEVED_DEAD, since=since, node=name) for name in pair)
            if judges("membership: alive under load", next(filter(None, faults), None)):
                with checking("membership"):
                    assert not is_suspected, f"{pair[0]} has believed {pair[1]} dead"
        if judges("order: under load", find(NO_ORDER, since=since)):
            for racers in races:
                with checking("order"):
                    demand_order([_without_errors(one.calls) for one in racers])

    def _script(self, key: str, ms: int, rounds: int) -> list[list[RaceCall]]:
        """Return one client's calls: slow increments, and then a try for a lock."""
        increments = [("EVAL", "add", "1", key, str(ms))] * rounds
        lock = ("SET", f"{key}.lock", f"holder {self._serial()}", "NX")
        return [[RaceCall((words,))] for words in (*increments, lock)]

    def _on_time_step(self) -> None:
        testbed, processes = self._testbed, self._testbed.cluster.processes
        testbed.timeline.record(Cause.BUSY)
        busy = [process for process in processes if process.clock.lead_s > 0]
        for process in busy:
            with checking("answers"):
                assert process.clock.lead_s < ANSWER_S, (
                    f"one turn holds {process.name} for {process.clock.lead_s:.3f} s"
                )
        testbed.events["held by work"] += bool(busy)
        running = testbed.cluster.nodes.keys()
        for name, node in testbed.cluster.nodes.items():
            alive = node.members.alive()
            for other in node.members.peers & running:
                was_suspected = self._suspected.get((name, other), False)
                self._suspected[name, other] = was_suspected or other not in alive


def _without_errors(calls: Sequence[RaceCall]) -> Sequence[RaceCall]:
    """Mark calls with ``UNKNOWN`` as not answered, and with other errors as unsent."""
    for call in calls:
        if isinstance(call.reply, RefusedCommand):
            if kind_of(call.reply) == ErrorKind.UNKNOWN:
                call.answered = math.inf
            else:
                call.sent = math.inf
    return calls
