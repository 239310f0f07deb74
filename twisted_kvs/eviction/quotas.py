"""
Keeps reserved keys within their quota, so that some cannot take the room of all others.

Say that the owner of keys (``core/keys/ownership.py``) gives the keys ``sale:...`` a
quota of 20,000 bytes, and writes 50 sales of 1,000 bytes.  The cluster must store 20 of
them, and refuse the others until there is room.

To measure the keys for each sale is too slow: 100,000 keys take 0.2 s.  To let each
node add up what it admits would grant the quota at every node.  But all of the owner's
writes run at the primary, which knows by how much each one grows the data.  So the
primary measures each holding of the quota (``holdings.py``) once.  It then adds each
growth to that count.

A count does not see that a key expires, or that a worker pops an element.  So it is
renewed when a write does not fit, and when it is old.  Such scans share a small part of
the node's time; until one ends, the last count decides.

``OwnerWrites.claim`` calls ``check`` for each write with a quota, and ``note`` if
the write is admitted.  The tests are ``test_keys_wait_until_the_quota_is_raised``
and ``test_expired_keys_free_room`` in ``links/test_quota.py``.

Rule: R45, eviction.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from enum import IntEnum

from attrs import Factory, define

from twisted_kvs.core.errors import CapReached
from twisted_kvs.core.messages.quotas import Holding, Quota, QuotaUsage, UsageQuestion
from twisted_kvs.core.pages.tree import NotReady
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.timer import Timer

from .holdings import Holdings

SLICE_COST = 1000
"""One slice of the scans reads about this many versions, in a few milliseconds."""
COST_PER_S, CREDIT_MAX = 10_000, 1_000_000
"""The scans of full quotas read this many versions a second, which takes about 2% of
the node's time, and so do those for old counts.  Each saves up to ``CREDIT_MAX``."""
CREDIT_WAIT_S = 0.1
VALID_PER_COST_S = 2 / COST_PER_S
"""A count is not renewed sooner, so one holding takes at most half of that time."""
WRITTEN_AGE_MAX_S = 60.0
"""A write renews an older count, also if it fits."""
COUNTS_MAX = 100_000
"""Beyond this number, the counts that were unused for longest are dropped."""


class _Urgency(IntEnum):
    """Why a holding is scanned; the most urgent reason comes first."""

    WRITE_WAITS = 0
    QUOTA_IS_FULL = 1
    COUNT_IS_OLD = 2


@define(eq=False)
class _Count:
    """The bytes of a holding, and the scan that will replace them."""

    has_quota: bool
    """Whether the holding is limited.  If not, writes do not add to ``bytes``."""
    bytes: int | None = None
    counted_at: float = -math.inf
    cost: int = 0
    scan: _Scan | None = None


@define(eq=False)
class _Scan:
    """One measurement of a holding, which runs in slices."""

    holding: Holding
    count: _Count
    queries: Iterator[tuple[int, int]]
    urgency: _Urgency
    bytes: int = 0
    cost: int = 0
    added: int = 0
    """
    The growth by writes that were not durable when the scan began, or came later.  The
    scan may see any part of it.
    """

    def result(self) -> int:
        """Return the count closest to the old one that agrees with this scan."""
        most, count = self.bytes + self.added, self.count
        return most if count.bytes is None else min(max(count.bytes, self.bytes), most)


@define(eq=False, repr=False, slots=False)
class Quotas:
    """Counts the bytes of holdings at the primary, and checks writes against quotas."""

    _runtime: Runtime
    _holdings: Holdings
    _counts: dict[Holding, _Count] = Factory(dict)
    _term: int = 0

    def __attrs_post_init__(self) -> None:
        self._queues = [dict[_Scan, None]() for _ in _Urgency]
        self._credits = [float(CREDIT_MAX) for _ in _Urgency]
        self._credited_at = self._runtime.now()
        self._timer = Timer(self._runtime.clock)

    def follow_term(self, term: int) -> None:
        """Forget all counts if another node may have been the primary meanwhile."""
        if term != self._term:
            self.stop()
            self._term = term

    def stop(self) -> None:
        self._timer.cancel()
        self._counts.clear()
        for queue in self._queues:
            queue.clear()

    def check(self, quota: Quota, growth: int) -> None:
        """
        Check a write that grows the first holding by ``growth`` bytes, or shrinks it.

        :raises CapReached: if it grows, and does not fit.
        :raises NotReady: while a holding is measured for the first time.
        """
        if growth <= 0 or growth <= self._left(quota, _Urgency.COUNT_IS_OLD):
            return
        room = self._left(quota, _Urgency.QUOTA_IS_FULL)
        if growth > room and quota.replaces:
            room += self._bytes(quota.replaces, _Urgency.QUOTA_IS_FULL)
        if growth > room:
            reason = self._runtime.key_owner.wording.over_quota
            raise CapReached(reason.format(name=quota.name))

    def note(self, quota: Quota, growth: int) -> None:
        """Add the growth of a write that has passed all checks."""
        count = self._count(quota.holdings[0], has_quota=True)
        if count.bytes is not None:
            count.bytes = max(count.bytes + growth, 0)
        if count.scan:
            count.scan.added += max(growth, 0)

    def room(self, quota: Quota) -> int:
        """Return how many bytes a quota has left, or raise ``NotReady``."""
        return max(self._left(quota, _Urgency.QUOTA_IS_FULL), 0)

    def usage(self, question: UsageQuestion) -> list[QuotaUsage]:
        """Return the use of each quota, as far as that is known; this never waits."""
        quotas = [
            {one: self._count(one, has_quota=bool(q.bytes_max)) for one in q.holdings}
            for q in question.quotas
        ]
        for counts in quotas:
            for holding, count in counts.items():
                if self._is_due(count, question.age_max_s):
                    self._enqueue(holding, count, _Urgency.COUNT_IS_OLD)
        self._run_slice()
        return [_usage_of([*counts.values()]) for counts in quotas]

    def _left(self, quota: Quota, urgency: _Urgency) -> int:
        return quota.bytes_max - sum([self._bytes(h, urgency) for h in quota.holdings])

    def _bytes(self, holding: Holding, urgency: _Urgency) -> int:
        """Return the count of a holding, and renew it if that is due."""
        count = self._count(holding, has_quota=True)
        is_full = urgency is _Urgency.QUOTA_IS_FULL
        if self._is_due(count, 0 if is_full else WRITTEN_AGE_MAX_S):
            # A short list must not wait for the scans of other quotas.
            if count.bytes is None or (is_full and count.cost < SLICE_COST):
                urgency = _Urgency.WRITE_WAITS
            scan = self._enqueue(holding, count, urgency)
            if urgency is _Urgency.WRITE_WAITS and not scan.cost:
                self._advance(scan)
            if count.scan:
                self._timer.start(0, self._run_slice)
        if count.bytes is None:
            raise NotReady("this node is measuring the use of a quota; try again")
        return count.bytes

    def _count(self, holding: Holding, *, has_quota: bool) -> _Count:
        count = self._counts.pop(holding, None)
        if count is None or count.has_quota != has_quota:
            self._end_scan(count)
            count = _Count(has_quota)
        self._counts[holding] = count
        if len(self._counts) > COUNTS_MAX:
            self._end_scan(self._counts.pop(next(iter(self._counts))))
        return count

    def _is_due(self, count: _Count, age_max_s: float) -> bool:
        valid_s = max(age_max_s, VALID_PER_COST_S * count.cost)
        return self._runtime.now() - count.counted_at >= valid_s

    # Scans.

    def _enqueue(self, holding: Holding, count: _Count, urgency: _Urgency) -> _Scan:
        scan = count.scan or _Scan(
            holding, count, self._holdings.scan(holding), urgency
        )
        if urgency < scan.urgency:
            self._end_scan(count)
            scan.urgency = urgency
        count.scan, self._queues[scan.urgency][scan] = scan, None
        return scan

    def _end_scan(self, count: _Count | None) -> None:
        if count and count.scan:
            del self._queues[count.scan.urgency][count.scan]
            count.scan = None

    def _run_slice(self) -> None:
        now, cost = self._runtime.now(), 0
        earned, self._credited_at = COST_PER_S * (now - self._credited_at), now
        self._credits = [min(one + earned, CREDIT_MAX) for one in self._credits]
        self._timer.cancel()
        while cost < SLICE_COST and (scan := self._next_scan()):
            cost += self._advance(scan)
        if any(self._queues):
            pause_s = self._runtime.settings.compact_pause_s
            self._timer.start(pause_s if cost else CREDIT_WAIT_S, self._run_slice)

    def _next_scan(self) -> _Scan | None:
        """Return the scan whose turn it is; one that has begun needs no credit."""
        for queue, credit in zip(self._queues, self._credits, strict=True):
            scan = next(iter(queue), None)
            if scan and (scan.cost or credit > 0):
                return scan
        return None

    def _advance(self, scan: _Scan) -> int:
        """Run one slice of a scan; return its cost."""
        count, queue, before = scan.count, self._queues[scan.urgency], scan.cost
        try:
            if not scan.cost:
                scan.added = self._holdings.pending_bytes(scan.holding)
            for size, cost in scan.queries:
                scan.bytes, scan.cost = scan.bytes + size, scan.cost + cost
                if scan.cost - before >= SLICE_COST:
                    break
            else:
                count.bytes, count.cost = scan.result(), scan.cost
                count.counted_at = self._runtime.now()
                self._end_scan(count)
        except Exception:  # The store has failed, so the next request begins anew.
            self._end_scan(count)
            raise
        if scan.urgency is not _Urgency.WRITE_WAITS:
            self._credits[scan.urgency] -= scan.cost - before
        elif count.scan:
            # Take turns, so that a small holding does not wait for large ones.
            queue[scan] = queue.pop(scan)
        return scan.cost - before


def _usage_of(counts: list[_Count]) -> QuotaUsage:
    sizes = [one.bytes for one in counts if one.bytes is not None]
    total = sum(sizes) if len(sizes) == len(counts) else None
    return QuotaUsage(total, is_counting=any(one.scan for one in counts))
