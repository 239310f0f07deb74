"""What a command sees of the store."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol


class Held(NamedTuple):
    """A value as it is stored."""

    value: bytes
    expires: int = 0
    """Microseconds since the epoch; 0: never."""


class Keyspace(Protocol):
    """
    The keys at one moment, with what the command has written since.

    A command may run more than once, so it must change nothing else.
    """

    @property
    def wall_us(self) -> int:
        """That moment."""

    def will_read(self, keys: Sequence[str]) -> None:
        """Announce keys that the command looks at, so that they are read together."""

    def get(self, key: str) -> Held | None:
        """Return the value of a key."""

    def etag(self, key: str) -> str:
        """Return the ETag of a key before any write; empty if it has no value."""

    def has(self, key: str, *, likely: bool) -> bool:
        """Return whether a key has a value; use it only to decide whether to write."""

    def put(self, key: str, value: bytes, expires: int = 0) -> None:
        """Write a key."""

    def delete(self, key: str) -> bool | None:
        """Delete a key; return whether it had a value, or None if that is not known."""
