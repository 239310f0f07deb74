"""
The time of one client command, on which all its requests and tries draw.

The primary has fallen silent, and a Redis client sends a long ``MGET``::

    0.0 s   the first request waits for a primary
    0.6 s   another replica gets it, and sends it back: it must run alone
    0.6 s   the second request would wait for a primary again, until 1.2 s

But a read is promised within a second.  A fixed deadline for the whole command would
not do either: a command that has queued at a busy primary for a second would have no
time left, and would go around the next handover of that primary.  So a budget counts
only the time that is lost for lack of a primary, and each request gets what is left.

``StepRunner.run`` begins the budget of a command; a request without steps begins its
own.  ``RoutingPolicy`` charges the failed tries.  The case is
``test_one_wait_for_a_primary`` in ``protocol/test_time_limits.py``.

Rule: R58, a busy or silent primary.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from twisted_kvs.core.settings import Settings


class Budget(Struct, gc=False):
    """What one command has left of its time.  Times are monotonic seconds."""

    settings: Settings
    limit: float
    """When the client gets an error at the latest."""
    waits: bool
    """Whether the client prefers a late answer to an error, as Redis clients do."""
    waited_s: float = 0.0
    """The time lost to tries that found no replica to run the command.  The time at a
    busy node does not count, nor does a pause of this node."""
    has_pulled: bool = False
    """Whether a replica has pulled from the members for the command."""

    @classmethod
    def begin(cls, settings: Settings, now: float, *, waits: bool) -> Budget:
        """Return the budget of a command that has just arrived."""
        limit_s = settings.redis_wait_s if waits else settings.request_s
        return cls(settings, now + limit_s, waits)

    @classmethod
    def least(cls, budgets: Sequence[Budget]) -> Budget:
        """Return the budget of a request that several commands share."""
        first = budgets[0]
        least = cls(first.settings, first.limit, first.waits, has_pulled=True)
        for one in budgets:
            if one.limit < least.limit:
                least.limit = one.limit
            if one.waited_s > least.waited_s:
                least.waited_s = one.waited_s
            least.has_pulled &= one.has_pulled
        return least

    def take_over(self, shared: Budget) -> None:
        """Record what a shared request has used."""
        self.waited_s, self.has_pulled = shared.waited_s, shared.has_pulled

    def deadline(self, now: float) -> float:
        """
        Return when a new request is due.  However long the command has waited, the
        request has the time in which another replica can answer.
        """
        if not self.waits:
            return self.limit
        settings = self.settings
        left_s = settings.request_s - min(self.waited_s, settings.handover_s)
        return min(now + left_s, self.limit)

    def spend(self, seconds: float) -> None:
        """Record time that was lost for lack of a replica."""
        self.waited_s += seconds

    def refund(self, seconds: float) -> None:
        """Give back the time of earlier waits: a replica has answered since."""
        self.waited_s = max(self.waited_s - seconds, 0.0)

    @property
    def failover_left_s(self) -> float:
        """For how much longer the command waits for a replica; may be negative."""
        return self.settings.failover_s - self.waited_s

    def wait_until(self, limit: float) -> None:
        """Let the client wait longer, because its command is large or long."""
        self.waits, self.limit = True, max(self.limit, limit)
