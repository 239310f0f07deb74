"""Reads one key of a ``Store`` in parts, for a comparison."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple, TypeAlias

from twisted_kvs.core.errors import TooLarge
from twisted_kvs.transfer.redis.sequences import FIRST_COUNT
from twisted_kvs.transfer.redis_connection import Refusal, Words
from twisted_kvs.transfer.stores import Key, Store

PAGE_ITEMS, PAGE_BYTES = 1000, 2**20
_CHANGED = re.compile("WRONGTYPE|NOGROUP|BUSYGROUP|no such key|its type has changed")

Repairs: TypeAlias = Iterator[Sequence[Words]]
"""
The commands that make the target's key equal to the source's key, in batches.  The
caller runs each batch before it asks for the next.  A batch is empty if the compared
part is equal.
"""


class KeyChanged(Exception):
    """A key has gone, or got another type, while it was compared."""


class KeyRefused(Exception):
    """A key cannot be copied; the message is the reason."""


def checked(reply: Any) -> Any:
    """Return a reply; raise ``KeyChanged`` or ``KeyRefused`` if it is an error."""
    if isinstance(reply, Refusal):
        kind = KeyChanged if _CHANGED.search(reply.message) else KeyRefused
        raise kind(reply.message.removeprefix("ERR "))
    if isinstance(reply, TooLarge):
        raise KeyRefused(str(reply))
    return reply


class KeyReader(NamedTuple):
    """One key in one store."""

    store: Store
    key: Key

    @property
    def name(self) -> bytes:
        return self.key[1]

    def pipeline(self, commands: Sequence[Words]) -> Iterator[Any]:
        """Run read commands, and return their replies, including errors."""
        return iter(self.store.ask(self.key[0], commands, writes=False))

    def ask(self, *words: bytes) -> Any:
        """Run one read command, and return its reply; raise as ``checked`` does."""
        return checked(next(self.pipeline([words])))


class Pager:
    """
    Reads a value in pages: replies of about ``PAGE_BYTES``, whatever its elements.
    """

    def __init__(self, reader: KeyReader) -> None:
        self._reader = reader
        self._next_count = FIRST_COUNT

    def read(self, command: Callable[[int], Words]) -> tuple[Any, int]:
        """Choose an element count, run ``command(count)``; return reply and count."""
        while True:
            count = self._next_count
            [reply] = self._reader.pipeline([command(count)])
            if not isinstance(reply, TooLarge) or count == 1:
                fitting_count = count * PAGE_BYTES // (1 + size_of(checked(reply)))
                self._next_count = min(1 + fitting_count, PAGE_ITEMS)
                return reply, count
            self._next_count = max(count // 10, 1)


def size_of(reply: object) -> int:
    """Return the bytes of all strings in a reply."""
    if isinstance(reply, list):
        return sum(map(size_of, reply))
    return len(reply) if isinstance(reply, bytes) else 0
