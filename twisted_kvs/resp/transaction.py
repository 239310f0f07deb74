"""What a client has queued since MULTI; ``commands/multi.py`` fills and runs it."""

from __future__ import annotations

from msgspec import Struct

from twisted_kvs.commands.command import RedisCall

from .reader import ARGUMENT_BYTES


class Transaction(Struct):
    """The commands between a MULTI and its EXEC.  None of them has had any effect."""

    database: int
    """The database of the next command, which may follow a queued SELECT."""
    calls: list[RedisCall] = []
    size_bytes: int = 0
    word_count: int = 0
    scripts: dict[bytes, bytes] = {}
    """Maps the source of each queued script to the one copy that its calls share."""
    must_abort: bool = False
    """Whether a command was refused, so that EXEC must fail."""

    @property
    def held_bytes(self) -> int:
        """An upper bound for the memory of the commands."""
        return self.size_bytes + ARGUMENT_BYTES * self.word_count
