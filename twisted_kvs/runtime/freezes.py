"""
Notices that this node's virtual machine was paused, although its clocks do not show it.

A client sends ``SET k old`` to a node whose machine is then paused for a minute.  The
client gives up, and sends ``SET k new`` to another node.  When the machine resumes, no
time has passed by any of its clocks.  So it forwards the old command, and the primary
replaces the new value.

Only the peers know better.  Each header says for how long its sender has run.  A
forwarded write says by when it must arrive on that clock of its receiver, and is
refused if it comes later.  The next answer of a peer then shows the node how long it
has stood still, and it closes the connections of its clients as after a suspend.

The wall clocks of the peers would not do: they may jump.

``Messenger`` calls ``heard``, ``Forwarder`` calls ``late_after_ms``, and the ports add
``total_s`` to their clock.  The cases are in ``protocol/test_freezes.py``.

Rule: R13, proxy.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from twisted_kvs.core.causality import Name

FREEZE_S = 4.0
"""A shorter pause goes unnoticed, as a shorter suspend does at the ports."""
_RATE = 1.001
"""A peer's monotonic clock runs at most this much faster than this node's."""


class Freezes:
    """Compares this node's monotonic clock with those of its peers."""

    def __init__(self, now: Callable[[], float]) -> None:
        """:param now: returns monotonic seconds."""
        self._now, self._began_at = now, now()
        self.total_s = 0.0
        """For how long this process is known to have stood still unawares."""
        self.noticed_at = -math.inf
        self._uptimes: dict[Name, tuple[float, float]] = {}
        """For each peer: its uptime in its last answer, and when that was asked for, by
        this node's clock plus ``total_s``."""

    def uptime_ms(self) -> int:
        """Return for how long this process has run, by its monotonic clock; never 0."""
        return int((self._now() - self._began_at) * 1000) + 1

    def heard(self, peer: Name, uptime_ms: int, asked_at: float) -> None:
        """Learn from the uptime in a peer's answer."""
        late_after_ms = self.late_after_ms(peer)
        if 0 < late_after_ms < uptime_ms:
            self.total_s += (uptime_ms - late_after_ms) / 1000 + FREEZE_S
            self.noticed_at = self._now()
        self._uptimes[peer] = uptime_ms / 1000, asked_at + self.total_s

    def forget(self, peer: Name) -> None:
        """Drop what is known of a peer that has another process now."""
        self._uptimes.pop(peer, None)

    def late_after_ms(self, peer: Name) -> int:
        """
        Return an uptime that a peer reaches ``FREEZE_S`` from now at the earliest,
        unless this node has stood still; 0 if it is unknown.
        """
        if (known := self._uptimes.get(peer)) is None:
            return 0
        passed_s = (self._now() + self.total_s - known[1]) * _RATE
        return int((known[0] + passed_s + FREEZE_S) * 1000)
