"""Says how long the commands of a connection wait for an overloaded node."""

from __future__ import annotations

PATIENCE_S, OVERLOADED_S = 0.5, 5.0
"""How long an overloaded node lets a command wait before it refuses it, and after that
refuses others at once."""


class OverloadWait:
    """Since when the commands of one connection find no room at the node."""

    since: float | None = None
    """None: the last one has found room."""

    def lasts(self, now: float) -> bool:
        """Return whether a command that finds no room should try again."""
        if self.since is None or now - self.since > OVERLOADED_S:
            self.since = now
        return now - self.since < PATIENCE_S
