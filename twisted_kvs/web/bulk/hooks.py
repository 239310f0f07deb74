"""
Lets the owner of keys (``core/keys/ownership.py``) take part in a bulk load.

An owner may have to pause its own writes while a load replaces its keys, and must see
those writes before they are made.  ``links/restores/restore.py`` has such a case.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol, TypeAlias

from twisted_kvs.core.messages.requests import Write
from twisted_kvs.web.messages.bodies import KeysLeftOut

from .target import NodeTarget

Work: TypeAlias = Callable[[], Awaitable[None]]


class LoadHook(Protocol):
    """The owner's part of one bulk load.  The load repeats a call that has failed."""

    @property
    def is_whole(self) -> bool:
        """Whether ``finish`` is due if the client sends no further line."""

    @property
    def has_caught_up(self) -> bool:
        """Whether ``finish`` is due before the next line about a key."""

    @property
    def pause_notice(self) -> str:
        """What stays paused if the load ends now, and the remedy; empty if nothing."""

    @property
    def left_out(self) -> list[KeysLeftOut]:
        """What the answer says about the values that ``prepare`` has left out."""

    def note_key(self, etag: bytes) -> None:
        """Take note of a line about a key, given the JSON of its ETag, if any."""

    async def note_other(
        self, text: bytes, run: Callable[[Work], Awaitable[None]]
    ) -> None:
        """
        Take note of a line that names no key.

        :param run: runs the work that the line asks for, after all earlier lines are
            stored.  It raises ``Forbidden`` unless the client may write all keys.
        """

    async def prepare(self, writes: Sequence[Write]) -> tuple[Write, ...]:
        """Return the writes to make in place of those of a batch."""

    def count_left_out(self, asked: Sequence[Write], made: Sequence[Write]) -> None:
        """Take note that a batch is stored, with what ``prepare`` has made of it."""

    async def finish(self) -> None:
        """End the pause, unless more lines must follow; all lines so far are stored."""


MakeHook: TypeAlias = Callable[[NodeTarget, bool, str], LoadHook]
"""Returns the hook of a load, given its target, ``only_new`` and ``KVS-Import``."""
