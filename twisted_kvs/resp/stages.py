"""The states of a connection of a Redis client."""

from __future__ import annotations

from enum import Enum, auto


class RedisStage(Enum):
    """The state of a Redis connection: reading, running, delayed or closing."""

    READING = auto()
    """The connection runs commands as they arrive."""
    RUNNING = auto()
    """A command has begun and waits, for example for the disk."""
    DELAYED = auto()
    """A command waits for an overloaded node, or for its turn after other clients."""
    CLOSING = auto()
    """The connection runs no more commands, or is closed."""


READING, RUNNING, DELAYED, CLOSING = RedisStage
