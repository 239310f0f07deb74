"""
How much input a connection reads while its commands wait.

A node that read nothing would look like a machine that is gone::

    EVAL of a script that runs for 20 s, and 50 MB of SETs behind it
    the socket's buffer fills, and TCP tells the balancer to send no more
    12 s later the balancer closes the connection; the client may send all of it again

Linux applies the balancer's time limit for unacknowledged data to that wait, too.  To
read all input instead would take any amount of memory.  So the node reads just enough
that TCP lets the balancer send again.

``RedisConnection.check`` calls this module.  The case is ``test_slow_node`` in
``tests/hosts/test_sides.py``.
"""

from __future__ import annotations

READ_AHEAD_BYTES = 64 * 1024
"""A connection stops reading while more input than this waits to run, unless the client
is blocked, waits long, or reads no replies."""
PERIOD_S = 2.5
"""A waiting connection reads its share in each such period.  Three periods must be
shorter than ``tcp-ut`` in ``cli/admin/haproxy.py``."""
SHARE, SHARE_BYTES_MIN = 12, 256 * 1024
"""The part of the socket's buffer that is read, and its least size.  Linux accepts more
input when a sixteenth of the buffer is free, and several large segments fit."""


class ReadAhead:
    """The limit for one connection's waiting input, which grows during a long wait."""

    def __init__(self, now: float) -> None:
        self.reset(now)

    def reset(self, now: float) -> None:
        """Return to the usual limit, because no input waits."""
        self.limit, self._began = READ_AHEAD_BYTES, now
        self.received = 0
        """The bytes of input in this period; the connection adds to it."""
        self._extended = 0

    def extend(self, now: float, held: int, *, room: int, socket_bytes: int) -> None:
        """
        At the end of a period, raise the limit by what was read too little.

        :param held: the bytes of input that wait.
        :param room: the most bytes to add.
        :param socket_bytes: the size of the socket's buffer.
        """
        if now - self._began >= PERIOD_S:
            due = max(socket_bytes // SHARE, SHARE_BYTES_MIN)
            # Input that the last extension has let in does not count for this period.
            missing = min(due - max(0, self.received - self._extended), room)
            self._extended = max(0, missing)
            if missing > 0:
                self.limit = held + missing
            self._began, self.received = now, 0
