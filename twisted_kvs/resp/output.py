"""
Filters a client's replies for CLIENT REPLY, and orders pub/sub messages after them.
"""

from __future__ import annotations

import math

from msgspec import Struct

from twisted_kvs.commands.args import SYNTAX
from twisted_kvs.commands.replies import RedisError

from .fast_path import Answered
from .wire import TRYAGAIN

_POSTPONED_BYTES_MAX = 2 * 2**20


class Output(Struct):
    """Decides which replies and messages one connection sends, and when."""

    is_answered: bool = True
    """
    Whether no further command had arrived when the last reply was sent.  The next reply
    is then the first of a pipeline.
    """
    replies_to_skip: float = 0
    """How many of the next replies the client has turned off with CLIENT REPLY."""
    postponed: bytearray | None = None
    """The messages that follow the next reply; None if messages need not wait."""

    @property
    def skips_one(self) -> bool:
        """Whether only the next reply is unwanted."""
        return self.replies_to_skip == 1

    def set_mode(self, mode: bytes) -> None:
        """
        Apply CLIENT REPLY ON, OFF or SKIP.  SKIP drops two replies: its own, and that
        of the next command.
        """
        counts = {b"ON": 0, b"OFF": math.inf, b"SKIP": max(self.replies_to_skip, 2)}
        if mode.upper() not in counts:
            raise RedisError(SYNTAX)
        self.replies_to_skip = counts[mode.upper()]

    def replies(
        self, answered: Answered, args: list[bytes] | None, has_input: bool
    ) -> bytes:
        """
        Return the bytes to send for a command, or for commands that ran together.

        The first reply of a pipeline is ``TRYAGAIN`` only if none of its commands runs,
        because some clients then send the whole pipeline again.  Otherwise that error
        becomes ``BUSY``.
        """
        replies, results = answered.replies, answered.results
        if not replies:
            return replies
        is_first, self.is_answered = self.is_answered, not has_input
        if self.replies_to_skip:
            self.replies_to_skip -= 1
            # As in Redis, the confirmations of subscriptions count as messages.
            is_message = args and args[0].upper().endswith(b"SUBSCRIBE")
            replies = replies if is_message and replies[:1] in b"*>" else b""
        elif (
            is_first
            and replies.startswith(TRYAGAIN)
            and not (self.is_answered and all(status == 503 for _, status in results))
        ):
            replies = b"-BUSY " + replies[len(TRYAGAIN) :]
        return replies if self.postponed is None else replies + self._release()

    def postpone_messages(self) -> None:
        """Hold back pub/sub messages until the next reply."""
        if self.postponed is None:
            self.postponed = bytearray()

    def message(self, encoded: bytes) -> bytes:
        """Return the bytes to send now for a pub/sub message; none if it must wait."""
        if self.postponed is None:
            return encoded
        self.postponed += encoded
        return self._release() if len(self.postponed) > _POSTPONED_BYTES_MAX else b""

    def _release(self) -> bytes:
        postponed, self.postponed = self.postponed, None
        return bytes(postponed or b"")
