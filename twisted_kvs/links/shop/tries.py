"""
Keeps a refused rule of a link from trying again several times a second.

Head office refuses a rule of a shop for a day.  Each try opens a change feed, which
takes a TLS handshake for a ``--pull`` or ``--receive``.  A try may get a step further
before it is refused.  An ordinary backoff would count that step as a success.  The shop
would then try several times a second, and the reason in its status would come and go,
with a report each time.

So a refusal stands until the rule has caught up, or has run for ``SETTLE_S``.  The
longer it stands, the longer the rule waits between its tries.

``Link`` calls ``begin``, ``fail`` and ``wait_s`` around each try of a rule.
``test_tries_become_rare`` in ``links/test_status.py`` plays the growing waits,
with refused orders whose tries get no step further.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from twisted_kvs.core.errors import (
    KVSError,
    Overloaded,
    PeerError,
    Unanswered,
    Unauthorized,
    WritesMissing,
)
from twisted_kvs.links.calls.reports import Hold

from .transfer import Transfer

RETRY_S, RETRY_MAX_S, HELD_RETRY_MAX_S = 0.25, 15.0, 120.0
"""The limit of the random backoff doubles from ``RETRY_S`` up to ``RETRY_MAX_S``.  For
a held rule it goes up to ``HELD_RETRY_MAX_S``, since each try takes head office 5 s."""
REFUSED_SHARE, REFUSED_REPORTS = 0.25, 8
"""A refused rule waits up to this share of the time for which it has been refused, but
for no more than so many intervals between reports.  By default that makes 25 tries an
hour, which a metered line bears."""
SETTLE_S = 10.0
UNREACHABLE = PeerError, Unauthorized
_ENDED_BY_PROGRESS = *UNREACHABLE, WritesMissing, Overloaded, Unanswered


def backoff_s(failures: int, limit_s: float, rng: Random) -> float:
    """Return a random wait, whose limit doubles with each failure."""
    longest_s: float = min(RETRY_S * 2.0 ** min(failures, 20), limit_s)
    return longest_s * rng.uniform(0.2, 1)


@dataclass(eq=False)
class Tries:
    """The mirror or queue of one rule, and how its last try has ended."""

    transfer: Transfer
    error: KVSError | None = None
    hold: Hold | None = None
    """Set while the rule is held: an end has lost writes, so the rule waits for an
    operator.  It counts the keys or elements that going on would delete or repeat."""

    def __post_init__(self) -> None:
        self._failures, self._failing_since = 0, 0.0
        self._progress_count = 0
        """``Transfer.progress_count`` when ``error`` was raised."""
        self._running_since: float | None = None

    def begin(self, now: float) -> None:
        self._running_since = now

    def settle(self, now: float) -> None:
        """
        Forget the error and the hold if the transfer has got past them.

        Any progress ends a hold, and an error such as an outage.  A refusal ends only
        if the rule has also caught up (``busy_since`` is None), or has run for
        ``SETTLE_S``.
        """
        transfer, since = self.transfer, self._running_since
        if since is None or transfer.progress_count == self._progress_count:
            return
        self.hold = None
        if (
            isinstance(self.error, _ENDED_BY_PROGRESS)
            or transfer.busy_since is None
            or now - since >= SETTLE_S
        ):
            self.error = None

    def set_hold(self, hold: Hold) -> None:
        """Keep a hold until the transfer makes progress."""
        self.hold, self._progress_count = hold, self.transfer.progress_count

    def doubt_counts(self) -> None:
        """Note that an end may have been restored or imported into."""
        # Keep the counts of a preview: the next choice must not exceed them.
        if not (self.hold and self.hold.counted_for):
            self.transfer.ask_for_count()

    def fail(self, error: KVSError, now: float) -> None:
        """End a try with an error."""
        self.settle(now)
        if self.error is None or isinstance(error, UNREACHABLE):
            self._failures, self._failing_since = 0, now
        else:
            self._failures += 1
        self.error, self._running_since = error, None
        self._progress_count = self.transfer.progress_count

    def wait_s(self, now: float, report_s: float, rng: Random) -> float:
        """Return how long to wait for the next try."""
        if self._running_since is not None:  # The try has ended without an error.
            return backoff_s(0, RETRY_S, rng)
        if isinstance(self.error, WritesMissing):
            return backoff_s(self._failures, HELD_RETRY_MAX_S, rng)
        refused_s = REFUSED_SHARE * (now - self._failing_since)
        limit_s = max(
            min(RETRY_MAX_S, report_s), min(refused_s, REFUSED_REPORTS * report_s)
        )
        return backoff_s(self._failures, limit_s, rng)
