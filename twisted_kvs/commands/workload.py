"""
Estimates how long a transaction or script blocks its node (R30).

The estimate counts commands and keys, not time, so it is the same on every machine.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from twisted_kvs.core.errors import TooLarge

COMMAND_S, KEY_S, VISIT_S = 20e-6, 100e-6, 0.5e-6
"""Estimated CPU seconds for one Redis command, for loading and writing one key, and for
one field or member.  They predict how long a transaction blocks its node."""
EXAMINED_S, MATCHED_S = 2e-6, 25e-6
"""Estimated CPU seconds for each key that a script's KEYS or SCAN compares with a
pattern, and for each key that matches.  They predict the script's duration."""
LIST_S, SCRIPTED_LIST_S = 100e-6, 500e-6
"""Estimated CPU seconds for one change of a list: outside a Lua script, and inside one,
where the figure includes the script's other calls for the same queued job."""
LONG_S = 0.1
"""Estimated seconds above which a transaction or script runs only after its node has
warned the peers: after 0.4 s of silence they go on without the primary."""
EXTRA_S_MAX = 1.5
"""Limit for the extra CPU seconds that Lua scripts are granted for the keys that they
use, on top of the setting ``KVS_SCRIPT_CPU_S``."""
EXAMINED_MAX, MATCHED_MAX = 500_000, 30_000
"""Limits for the keys that KEYS and SCAN in a Lua script may examine, and may match.
Reaching either limit takes about 1 s."""
ATOMIC_MATCHES_MAX = 5_000
"""A Lua script whose KEYS or SCAN matches more keys than this runs in parts, not
atomically, if it only lists and deletes keys.  Deleting this many takes 0.5 s."""


class MustDivide(Exception):
    """
    A command or script must run in parts: run atomically, it would block the reactor
    for too long.
    """


class LongStep(Exception):
    """
    A transaction or script would block this node for long.  It is aborted, and runs
    again when the peers have been warned not to take the silence for a failure.
    """


class Workload(Struct, gc=False):
    """
    A running estimate of how long one Redis command, transaction or script blocks its
    node, so that the peers can be warned before a long pause.
    """

    may_block: Callable[[], bool]
    """Returns whether the peers have been warned that a long transaction or script will
    block this node, so that it may run now."""
    seconds: float = 0.0
    examined: int = 0
    matched: int = 0
    granted_s: float = 0.0
    only_flushes: bool = False
    """Whether a Lua script, run outside a transaction, has so far only listed and
    deleted keys, as one that flushes a cache does.  If it finds too many keys, it is
    then run in several non-atomic batches instead of failing."""

    def add(self, seconds: float) -> None:
        """
        Add to the estimated duration of a transaction or script; raise ``LongStep`` if
        it becomes so long that the peers must first be warned of the pause.
        """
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
        """
        Return the CPU seconds by which to extend a Lua script's time limit, so that the
        Redis commands that it calls do not use it up: their estimated time since the
        last call, up to ``EXTRA_S_MAX`` in total.
        """
        before, self.granted_s = self.granted_s, min(self.seconds, EXTRA_S_MAX)
        return self.granted_s - before
