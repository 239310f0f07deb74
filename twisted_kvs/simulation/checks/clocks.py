"""
Checks that one wrong clock does not change when values expire.

A process must go by the right time if the clocks of all other nodes have always been
right, and it has been in touch with its members, at least two.  From then on only a
change of its view or a pause of its virtual machine excuses it; a partition does not.
Without any wrong clock or such a pause, no process may correct its clock.

Rule: R27, expiry.
"""

from __future__ import annotations

from twisted_kvs.core.versions import CLOCK_SLACK_US
from twisted_kvs.simulation.excuses.events import Cause, Event
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.cluster import Process

from .facts import Facts

MEETING_S = 3.0
"""Without a fault, a process has an answer of most members within this time."""
_ERROR_US = CLOCK_SLACK_US + 500_000
"""A clock stays uncorrected within the slack, and within the time of a round trip."""


class ClockChecks:
    """Compares the time of each process with the virtual time."""

    def __init__(self, facts: Facts) -> None:
        self._cluster, self._timeline = facts.cluster, facts.timeline
        self._verdicts = facts.verdicts
        self._since: dict[Process, tuple[object, float]] = {}
        """The peers and pauses of each process, and since when they are unchanged."""
        self._in_touch: set[Process] = set()

    def on_time_step(self) -> None:
        """Raise ``Violation`` if a process goes by a wrong time without an excuse."""
        cluster = self._cluster
        for process in cluster.processes:
            wrong = cluster.skewed - {process.name}
            knows_time = self._knows_time(process)
            may_correct = process.name in cluster.skewed or process.clock.behind_s
            if may_correct:
                is_excused = not knows_time or bool(wrong)
            else:
                is_excused = len(wrong) > 1
            if process.paused_at is not None or process.clock.lead_s > 0:
                continue
            excuse = Event.CLOCK_ERROR if is_excused else None
            if self._verdicts.judges("clocks", excuse):
                error_us = process.node.runtime.wall_us() - cluster.true_us()
                if abs(error_us) > (_ERROR_US if may_correct else 0):
                    self._fail(process, error_us)

    def _fail(self, process: Process, error_us: int) -> None:
        problem = f"the TTLs of {process.name} go by a time that is {error_us} µs ahead"
        raise Violation("clocks", problem)

    def _knows_time(self, process: Process) -> bool:
        now, peers = self._cluster.clock.seconds(), process.node.members.peers
        state = peers, process.clock.behind_s
        last, since = self._since.get(process, (None, now))
        if state != last:
            self._since[process] = state, now
            self._in_touch.discard(process)
        elif process in self._in_touch:
            return True
        elif len(peers) > 1 and since <= (began := now - MEETING_S):
            causes = {cause for cause, _ in self._timeline.all_since(began)}
            if causes <= {Cause.WRONG_CLOCK}:
                self._in_touch.add(process)
        return process in self._in_touch
