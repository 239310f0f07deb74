"""
``Store``: a Redis or a cluster, as the source or the target of ``--follow``.

Both take Redis commands, so one comparison works in both directions.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol, TypeAlias

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.formats.functions import Library

from .loads.migration import LeftOut
from .redis_connection import Words

Key: TypeAlias = tuple[int, bytes]
"""A key: the number of its database, and its name."""


class SourceLost(KVSError):
    """The source may have lost data, so its copy must not follow it."""

    @classmethod
    def after(cls, event: str) -> SourceLost:
        return cls(
            f"{event}.  It may have lost data, so the copy stays as it was before; to "
            "follow what it has now, run --follow with --replace"
        )


class RecentChanges(NamedTuple):
    """What has happened in a store since it was last asked."""

    keys: Sequence[Key] = ()
    """The keys that may have changed."""
    is_complete: bool = True
    """False if the next ``poll`` has more keys."""
    groups: bool = False
    """Whether consumer groups may have changed in streams that ``keys`` lacks."""
    reset_reason: str = ""
    """Why any key may have changed, as a sentence; or empty."""


class Store(Protocol):
    """
    The source or the target of a copy; ``str`` gives its name for messages.

    Its methods raise an error with a status of 503 or 504 if it does not answer.  They
    may be called again then.
    """

    has_exact_expiry: bool
    """Whether the store has the command ``PEXPIRETIME``."""

    def ask(self, db: int, commands: Sequence[Words], *, writes: bool) -> list[Any]:
        """
        Run commands in order, not atomically; return their replies as in RESP2.

        An error about one key is a ``Refusal``, and an overlong reply a ``TooLarge``.
        """

    def scan(self, db: int, cursor: str) -> tuple[list[bytes], str]:
        """
        Return some keys and the next cursor; the first and last cursors are empty.
        """

    def delivered(self, key: Key, group: bytes, last: int) -> int:
        """Return the id up to which a consumer group has got all entries."""

    def libraries(self) -> list[Library] | None:
        """Return the libraries of functions; None if the store refuses to list them."""

    def put_libraries(self, libraries: list[Library]) -> None:
        """Load libraries, and delete those without code."""

    def has_field_ttls(self) -> bool:
        """Whether the store has the commands for TTLs of fields."""

    def watch(self, *, is_source: bool = True) -> None:
        """
        Make ``poll`` report each key that changes from now on.

        :raises BadRequest: if the store refuses that.
        """

    def poll(self) -> RecentChanges:
        """Return the changes since the last call, without waiting for new ones."""

    def catch_up(self) -> list[LeftOut]:
        """
        Let the next ``poll`` include all acknowledged writes.  Return the data that a
        copy of the keys will lack.
        """

    def evictions(self) -> str:
        """Return a sentence if the store has evicted keys since it was opened."""
