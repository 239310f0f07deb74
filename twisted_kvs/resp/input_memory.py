"""Counts the input that waits at a connection against the limit for request bodies."""

from __future__ import annotations

from twisted_kvs.core.errors import TooLarge
from twisted_kvs.limits.admission import PortState

FREE_BYTES = 64 * 1024
"""A Redis connection may buffer this many bytes of input without counting against the
node's memory limit for request bodies."""
PIPELINE_SHARE = 4
"""A client that reads no replies may buffer 1/PIPELINE_SHARE of the memory for request
bodies."""


class InputMemory:
    """
    Reserves memory for a Redis connection's incomplete, waiting and queued commands,
    out of the node's budget for request bodies.
    """

    def __init__(self, state: PortState) -> None:
        self._state = state
        self.reserved = 0

    def reserve(self, length: int, *, keeps: bool = False) -> None:
        """
        Set the connection's reserved memory to ``length``, or raise ``Overloaded``.

        :param keeps: release nothing, because a parsed command still waits or runs.
        """
        if keeps and length <= self.reserved:
            return
        body_bytes = self._state.clients.body_bytes
        length = length if length > FREE_BYTES else 0
        if length > self.reserved:
            body_bytes.take(length - self.reserved)
        else:
            body_bytes.give_back(self.reserved - length)
        self.reserved = length

    def check_pipeline(self, length: int) -> None:
        """Raise ``TooLarge`` if a client that reads no replies has sent too much."""
        settings = self._state.settings
        share = settings.body_bytes_in_flight_max // PIPELINE_SHARE
        most = max(share, settings.body_bytes_max)
        if length > most:
            raise TooLarge(
                f"the limit for a pipeline whose replies are not read is {most} bytes; "
                "this command and all later ones were not executed"
            )
