"""
Bounds the long replies of a node, from their creation until they are read.

Forty clients each send ``GETEX k PERSIST`` for a value of 16 MiB.  The commands are
tiny, and no answer is unread yet, so the port admits them all.  Their replies then wait
for a commit, for a turn or for a peer's socket, and take 640 MiB.  The limit for unread
answers comes too late: a command that has written can no longer be refused.

So a long reply counts wherever it waits, and a step is refused when it has its reply,
but has not written yet.  Short replies always pass.

``commands/steps.py``, the ``Meter`` and ``requests/from_peers/forwarded.py`` call
``check``.  The ports ask ``is_overrun`` for replies that another node has made.
``test_slow_readers`` in ``tests/worst/test_small_memory.py`` plays the case.
"""

from __future__ import annotations

from collections.abc import Callable

from .errors import Overloaded
from .memory_limits import MemoryLimits

LONG_REPLY_BYTES = 128 * 1024
"""Longer replies count, and are decoded in a turn that has time for them."""


class ReplyRoom:
    """Counts the long replies on their way, and the unread answers of the ports."""

    def __init__(self, memory: MemoryLimits) -> None:
        self._memory = memory
        self._held_bytes = 0
        self._unread_bytes: Callable[[], int] = lambda: 0

    def count_unread(self, unread_bytes: Callable[[], int]) -> None:
        """Name the one function that returns the bytes which clients have not read."""
        self._unread_bytes = unread_bytes

    @property
    def used_bytes(self) -> int:
        return self._held_bytes + self._unread_bytes()

    def hold(self, size: int) -> None:
        """Count a reply that waits outside the connection of its client."""
        self._held_bytes += size

    def release(self, size: int) -> None:
        self._held_bytes -= size
        assert self._held_bytes >= 0

    def check(self, size: int) -> None:
        """Raise ``Overloaded`` if a new reply is long, and the others fill the room."""
        if size > LONG_REPLY_BYTES and self.used_bytes >= self._memory.replies_bytes:
            raise self.refusal()

    def is_overrun(self, size: int) -> bool:
        """
        Return whether a long reply must be dropped, although its command has run.

        The others then take more than ``check`` admits, so other nodes have made them.
        """
        bytes_max = self._memory.replies_bytes + self._memory.reply_bytes
        return size > LONG_REPLY_BYTES and self.used_bytes > bytes_max

    def refusal(self) -> Overloaded:
        return Overloaded(
            f"overloaded: the limit of {self._memory.replies_bytes} bytes for long "
            f"replies is reached{self._memory.cause}"
        )
