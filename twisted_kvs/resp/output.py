"""Which replies a Redis client gets, and which messages wait for a reply."""

from __future__ import annotations

import math

from msgspec import Struct

from twisted_kvs.commands.args import SYNTAX
from twisted_kvs.commands.replies import RedisError

_POSTPONED_BYTES_MAX = 2 * 2**20


class Output(Struct):
    """The filter for what one connection sends."""

    unwanted: float = 0
    """How many of the next replies the client has turned off with CLIENT REPLY."""
    postponed: bytearray | None = None
    """The messages that follow the next reply; None if messages need not wait."""

    def choose(self, mode: bytes) -> None:
        """Take the argument of CLIENT REPLY, whose own reply is the next one."""
        counts = {b"ON": 0, b"OFF": math.inf, b"SKIP": max(self.unwanted, 2)}
        if mode.upper() not in counts:
            raise RedisError(SYNTAX)
        self.unwanted = counts[mode.upper()]

    def replies(self, replies: bytes, args: list[bytes] | None) -> bytes:
        """Return what to send for a command, or for some that have run together."""
        if self.unwanted and replies:
            self.unwanted -= 1
            # As in Redis, the confirmations of subscriptions count as messages.
            is_message = args and args[0].upper().endswith(b"SUBSCRIBE")
            replies = replies if is_message and replies[:1] in b"*>" else b""
        postponed, self.postponed = self.postponed, None
        return replies + postponed if postponed else replies

    def message(self, encoded: bytes) -> bytes:
        """Return what to send now for a message."""
        if self.postponed is None:
            return encoded
        self.postponed += encoded
        is_full = len(self.postponed) > _POSTPONED_BYTES_MAX
        return self.replies(b"", None) if is_full else b""
