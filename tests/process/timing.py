"""
Whether tests hold real nodes to the promised times.

That takes a machine that does nothing else, so it is off unless ``KVS_TIMED_TESTS`` is
set.  The simulator checks the same promises in virtual time.
"""

from __future__ import annotations

import os

TIMED = bool(os.environ.get("KVS_TIMED_TESTS"))
PATIENCE_S = 60.0
"""A busy machine does within this time what a quiet one does at once."""


def limit_s(timed_s: float) -> float:
    """Return how long something may take: this long only if tests are timed."""
    return timed_s if TIMED else PATIENCE_S
