"""Limits the memory of a Redis connection's input, and its wait during overload."""

from __future__ import annotations

from twisted_kvs.core.errors import TooLarge
from twisted_kvs.limits.admission import PortState
from twisted_kvs.limits.connection_limit import CountedConnection

OVERLOAD_WAIT_S, OVERLOAD_PERIOD_S = 0.5, 5.0
"""Two periods that begin when a connection meets overload.  Its commands wait until the
first period ends.  Then they are refused at once until the second period ends."""
UNCOUNTED_BYTES = 64 * 1024
"""Input up to this size is not counted against the limit for request bodies; larger
input counts in full."""
PIPELINE_SHARE = 4
"""A client that reads no replies may buffer 1/PIPELINE_SHARE of the memory for request
bodies."""


class OverloadWait:
    """Decides whether a connection's command waits out an overload or is refused."""

    def __init__(self, state: PortState, connection: CountedConnection) -> None:
        self._state, self._connection = state, connection
        self._since: float | None = None
        """When the overload began; None if there was room for the last command."""

    def check_room(self) -> None:
        """Raise ``Overloaded`` unless the node has room for a command now."""
        state = self._state
        state.check_room(self._connection, state.clients, 0)
        self._since = None

    def should_wait(self, now: float) -> bool:
        """Return whether a command that meets overload now should wait."""
        if self._since is None or now - self._since > OVERLOAD_PERIOD_S:
            self._since = now
        return now - self._since < OVERLOAD_WAIT_S


class InputMemory:
    """Counts a connection's pending commands against the limit for request bodies."""

    def __init__(self, state: PortState) -> None:
        self._state = state
        self.reserved = 0

    def reserve(self, length: int, *, grow_only: bool = False) -> None:
        """
        Set the connection's reserved memory to ``length``, or raise ``Overloaded``.

        :param grow_only: release nothing, because a parsed command still waits or runs.
        """
        if grow_only and length <= self.reserved:
            return
        body_bytes = self._state.clients.body_bytes
        length = length if length > UNCOUNTED_BYTES else 0
        if length > self.reserved:
            body_bytes.check(length - self.reserved, own=self.reserved)
            body_bytes.used += length - self.reserved
        else:
            body_bytes.give_back(self.reserved - length)
        self.reserved = length

    def spare_bytes(self) -> int:
        """
        Return how much more input the connection can take, and stay within half of its
        own limit and of that for all clients.
        """
        all_max = self._state.settings.body_bytes_in_flight_max
        all_spare = all_max // 2 - self._state.clients.body_bytes.used
        return min(all_spare, all_max // PIPELINE_SHARE // 2 - self.reserved)

    def check_pipeline(self, length: int) -> None:
        """Raise ``TooLarge`` if a client that reads no replies has sent too much."""
        settings = self._state.settings
        share = settings.body_bytes_in_flight_max // PIPELINE_SHARE
        limit = max(share, settings.body_bytes_max)
        if length > limit:
            raise TooLarge(
                f"the limit for a pipeline whose replies are not read is {limit} "
                "bytes; this command and all later ones were not executed"
            )
