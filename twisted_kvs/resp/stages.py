"""The states of a connection of a Redis client."""

from __future__ import annotations

from enum import Enum, auto


class RedisStage(Enum):
    """The state of a Redis connection: reading, running, delayed or closing."""

    READING = auto()
    """The normal state of a Redis connection: it runs commands as they arrive."""
    RUNNING = auto()
    """The state of a Redis connection whose command has begun and waits, for example
    for the disk."""
    DELAYED = auto()
    """The state of a Redis connection whose command is held back because the node is
    overloaded, or until other clients have had their turn."""
    CLOSING = auto()
    """The final state of a Redis connection: it runs no more commands, or is closed."""


READING, RUNNING, DELAYED, CLOSING = RedisStage
