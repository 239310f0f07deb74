"""Says how long the commands of a connection wait for an overloaded node."""

from __future__ import annotations

PATIENCE_S, OVERLOADED_S = 0.5, 5.0
"""Two periods in seconds, both counted from when a Redis connection meets overload.
During the first its commands wait for the node; for the rest of the second they are
refused at once."""


class OverloadWait:
    """Decides whether a connection's command waits out an overload or is refused."""

    since: float | None = None
    """When the connection began to meet overload; None if its last command was
    admitted."""

    def lasts(self, now: float) -> bool:
        """
        Return whether a Redis command that finds the node overloaded should wait and
        try again, instead of being refused.
        """
        if self.since is None or now - self.since > OVERLOADED_S:
            self.since = now
        return now - self.since < PATIENCE_S
