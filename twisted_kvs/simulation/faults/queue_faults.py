"""
Faults, stops and removals while the clients of job queues are at work.

Rules: R39, sites; R43, pops.
"""

from __future__ import annotations

from itertools import count
from random import Random

from attrs import define

from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.promises import SETTLED_S, STALE
from twisted_kvs.simulation.excuses.reply_limits import FAILOVER_S
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.workloads.queue_clients import QueueClients
from twisted_kvs.simulation.workloads.stream_clients import StreamClients
from twisted_kvs.simulation.world.cluster import Process

from .injector import FaultInjector
from .quiet_periods import QuietPeriods

_BLOCKED_S = 2
"""How long the worker of ``cut_off_worker`` waits for its job."""


@define(eq=False, repr=False, slots=False)
class QueueFaults:
    """The operations that only histories with job queues have."""

    _testbed: Testbed
    _injector: FaultInjector
    _clients: QueueClients
    _streams: StreamClients
    _quiet_periods: QuietPeriods

    def __attrs_post_init__(self) -> None:
        self._cluster, self._numbers = self._testbed.cluster, count()

    @operation
    def restart_at_work(self, after_primary: int, draw: int, drains: bool) -> None:
        """
        Stop and start the node whose index is ``after_primary`` above the primary's
        index.
        """
        node = self._testbed.primary() + after_primary
        self._clients.work_queue(draw)
        self._injector.stop_during(
            node, lambda: self._clients.produce(node + 1, draw), drains=drains
        )
        self._injector.start(node)
        self._clients.work_queue(draw + 1)

    @operation
    def remove_at_work(self, after_primary: int, at: int, draw: int) -> None:
        """
        Remove the node whose index is ``after_primary`` above the primary's index.
        """
        node = self._testbed.primary() + after_primary
        self._clients.work_queue(draw)
        self._injector.view(at, node)
        self._clients.work_queue(draw + 1)
        self._cluster.advance(draw % 4)

    @operation
    def restore_at_work(self, node: int, draw: int) -> None:
        """Back up a disk, let clients work, and restart the node from that backup."""
        self._injector.backup(node)
        self._clients.work_queue(draw)
        self._cluster.advance(draw % 5)
        self._injector.restore(node)

    @operation
    def crash_before_answer(self, node: int, draw: int) -> None:
        """
        The primary runs the pushes of another node's clients, and is killed before any
        node has heard of that.  When it has returned, a client reads the list.
        """
        testbed, injector, rng = self._testbed, self._injector, Random(draw)
        primary, size = testbed.primary(), len(testbed.names)
        node = primary + 1 + node % max(size - 1, 1)
        key = self._streams.new_stream(rng)
        self._streams.connect(node, self._streams.produce(rng, key, creates=True))
        self._clients.produce_twice(node, draw, pause_s=0.1)
        self._cluster.advance(0.05)
        for offset in range(1, size):
            injector.cut_one_way(primary, primary + offset)
        self._streams.connect(node, self._streams.produce(rng, key))
        self._cluster.advance(0.7)
        injector.kill(primary)
        injector.heal()
        self._cluster.advance(SETTLED_S)
        injector.start(primary)
        self._cluster.advance(SETTLED_S)
        self._clients.produce_twice(node, draw, pause_s=0)

    @operation
    def work_stream_apart(self, node: int, draw: int) -> None:
        """Both sides of a partition use a stream, which may have an earlier backlog."""
        rng, streams = Random(draw), self._streams
        key = streams.new_stream(rng)
        if rng.random() < 0.7:
            streams.connect(node, streams.produce(Random(draw), key, creates=True))
            self._cluster.advance(0.05 + 3 * self._cluster.network.round_trip_s)
        self._injector.cut_off(node)
        self._cluster.advance(SETTLED_S)
        streams.begin(key, node, rng)
        self._cluster.advance(rng.choice((0.1, 0.7)))
        self._injector.heal()

    @operation
    def cut_off_worker(self, node: int, draw: int) -> None:
        """
        A producer stores a job's data, and pushes its id.  The replica of a blocked
        worker is cut off just as the id arrives.  If the worker gets the id, it must
        find the data.  Otherwise the id must return to its list.
        """
        testbed, cluster, rng = self._testbed, self._cluster, Random(draw)
        self._quiet_periods.suspend_faults()
        began, primary = testbed.timeline.now, testbed.primary()
        node = primary + 1 + node % max(len(testbed.names) - 1, 1)
        near, far = testbed.awake(primary), testbed.awake(node)
        if not (near and far and near is not far and self._promises_job_data(far)):
            return
        producer, worker = testbed.connect(near), testbed.connect(far)
        key, trip_s = f"ids{next(self._numbers)}", cluster.network.round_trip_s
        worker.send("BLPOP", key, _BLOCKED_S + round(6 * trip_s))
        cluster.advance(0.1 + 4 * trip_s)
        # The push with the data waits for the answer to this earlier one.
        self._injector.stall(node, rng.choice((0, 40)))
        producer.ask("SET", f"{key}:earlier", "write", limit_s=FAILOVER_S)
        cluster.advance(rng.choice((0, 0.016)))
        producer.ask("SET", f"{key}:data", "data", limit_s=FAILOVER_S)
        producer.ask("RPUSH", key, "id", limit_s=FAILOVER_S)
        cluster.advance(0.004 + rng.uniform(0.5, 1.2) * trip_s)
        self._injector.cut_off(node)
        if popped := worker.answer(limit_s=2 * FAILOVER_S):
            found = worker.ask("GET", f"{key}:data", limit_s=FAILOVER_S)
        self._injector.heal()
        if not popped:
            found = producer.ask("BLPOP", key, 12, limit_s=12 + FAILOVER_S)
        producer.hang_up()
        worker.hang_up()
        monitor = testbed.monitor
        is_evicted = monitor.evictions.any_since(began, [key, f"{key}:data"])
        is_removed = is_evicted or monitor.clears.count(since=began)
        if not is_removed and testbed.verdicts.judges("queues: job data"):
            with checking("queues"):
                expected = b"data" if popped else [key.encode(), b"id"]
                assert found == expected, f"a worker has got {popped}, and then {found}"

    def _promises_job_data(self, process: Process) -> bool:
        """Whether a healthy replica must have the writes before each of its pops."""
        testbed, settings = self._testbed, self._cluster.settings
        return (
            testbed.monitor.is_strict
            and not testbed.timeline.find(STALE, since=testbed.timeline.now - SETTLED_S)
            and process.node.members.is_replica
            and settings.write_copies > 1
            and not settings.redis_commit_ms
        )

    @operation
    def hold_primary(self, milliseconds: int) -> None:
        """Block the primary with CPU work, as a slow script does."""
        if process := self._testbed.awake(self._testbed.primary()):
            self._testbed.timeline.record(Cause.BUSY)
            self._testbed.events["held by work"] += 1
            self._cluster.work(process, milliseconds / 1000)
            self._cluster.advance(milliseconds / 1000 + 0.002)

    @operation
    def shift_clock(self, node: int, seconds: int) -> None:
        """A wall clock jumps ahead or back, and a client pushes at its node."""
        events = self._testbed.events
        self._injector.step_clock_back(node, -seconds)
        self._clients.produce(node, seconds)
        events["written with a wrong clock"] += 1
        events["written before the last write"] += seconds < 0

    @operation
    def push_behind_clock(self, draw: int) -> None:
        """A producer goes on at a new primary, whose clock is an hour behind."""
        primary = self._testbed.primary()
        for offset in range(1, len(self._testbed.names)):
            self._injector.step_clock_back(primary + offset, 3600)
        self._clients.produce_twice(primary + 1, draw, pause_s=2)
        self._cluster.advance(0.5)
        self._injector.stop(primary)
        self._cluster.advance(2.5)
        self._injector.start(primary)

    @operation
    def cancel_job(self, node: int, other: int) -> None:
        """
        A client removes a job with LREM.  Then a worker of the same site blocks for a
        job, and must not get the removed job from the cluster's primary.
        """
        testbed, began = self._testbed, self._testbed.timeline.now
        since, find = began - SETTLED_S, testbed.timeline.find
        if find(Cause, since=since) or not testbed.monitor.is_strict:
            return
        name, key = testbed.at(node), f"cancelled{next(self._numbers)}"
        near = [n for n in testbed.names if testbed.monitor.sites.are_together(n, name)]
        near = [name] if self._cluster.settings.redis_local else near
        processes = map(testbed.process_of, (name, near[other % len(near)]))
        connections = [testbed.connect(process) for process in processes if process]
        client, worker = connections
        client.ask("RPUSH", key, "cancelled", limit_s=FAILOVER_S)
        self._cluster.advance(2 * self._cluster.network.round_trip_s)
        # While this push is on its way to the other sites, the next one waits.
        client.ask("RPUSH", key, "wanted", limit_s=FAILOVER_S)
        client.ask("LREM", key, 1, "cancelled", limit_s=FAILOVER_S)
        reply = worker.ask("BLPOP", key, 1, limit_s=FAILOVER_S)
        for connection in connections:
            connection.hang_up()
        excuse = find(Cause, since=since)
        is_evicted = testbed.monitor.evictions.any_since(began, [key])
        is_removed = is_evicted or testbed.monitor.clears.count(since=began)
        if not is_removed and testbed.verdicts.judges("queues: cancelled", excuse):
            with checking("queues"):
                assert reply == [key.encode(), b"wanted"], f"a worker has got {reply}"
