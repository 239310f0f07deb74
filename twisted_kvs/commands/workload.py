"""
Estimates how long a transaction or script blocks its node (R30).

The estimate counts commands and keys, not time, so it is the same on every machine.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from twisted_kvs.core.errors import TooLarge

COMMAND_S, KEY_S, VISIT_S = 20e-6, 100e-6, 0.5e-6
"""The time for a command, for loading and writing a key, and for a field or member."""
EXAMINED_S, MATCHED_S = 2e-6, 25e-6
"""The time for a key that KEYS or SCAN compares with a pattern, and that matches."""
LIST_S, SCRIPTED_LIST_S = 100e-6, 500e-6
"""The time for a change of a list; in a script, with the other calls for its job."""
LONG_S = 0.1
"""Peers must know of a longer step: after 0.4 s they go on without the primary."""
EXTRA_S_MAX = 1.5
"""Limit for the CPU time that scripts get for their keys, beyond the setting."""
EXAMINED_MAX, MATCHED_MAX = 500_000, 30_000
"""Limits for the keys that KEYS and SCAN examine and match in a script; 1 s each."""
ATOMIC_MATCHES_MAX = 5_000
"""A script that finds more keys runs in parts if it can; to delete them takes 0.5 s."""


class MustDivide(Exception):
    """A command or script must run in parts: as one step it would block the reactor."""


class LongStep(Exception):
    """A step must run again when the peers know that it will block this node."""


class Workload(Struct, gc=False):
    """The estimated time of one command, transaction or script."""

    may_block: Callable[[], bool]
    """Returns whether the peers expect that this node is blocked for a while."""
    seconds: float = 0.0
    examined: int = 0
    matched: int = 0
    granted_s: float = 0.0
    only_flushes: bool = False
    """Whether the step is one script that has only listed and deleted keys so far."""

    def add(self, seconds: float) -> None:
        """Count work; raise ``LongStep`` if the peers must be told first."""
        before, self.seconds = self.seconds, self.seconds + seconds
        if before <= LONG_S < self.seconds and not self.may_block():
            raise LongStep

    def search(self, *, examined: int = 0, matched: int = 0) -> None:
        """Count keys of a script's KEYS or SCAN; raise ``TooLarge`` if too many."""
        self.examined += examined
        self.matched += matched
        if self.only_flushes and self.matched > ATOMIC_MATCHES_MAX:
            raise MustDivide
        if self.examined > EXAMINED_MAX or self.matched > MATCHED_MAX:
            raise TooLarge(
                f"the limits for KEYS and SCAN in a script are {EXAMINED_MAX} keys "
                f"that begin as the pattern does, and {MATCHED_MAX} that match it; "
                "nothing was written"
            )
        self.add(EXAMINED_S * examined + MATCHED_S * matched)

    def grant(self) -> float:
        """Return the extra CPU time for the work of scripts since the last call."""
        before, self.granted_s = self.granted_s, min(self.seconds, EXTRA_S_MAX)
        return self.granted_s - before
