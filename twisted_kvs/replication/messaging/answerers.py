"""
Records which part of a node answers which message of a peer.

Each answering part has a method ``register``, which adds its own messages.  To find the
code that answers a message, look for its type in these methods.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import Any, TypeAlias, TypeVar

from msgspec import Struct

from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.peer import PeerAnswer, PeerRequest

_Message = TypeVar("_Message", bound=PeerRequest)


class Asker(Struct, frozen=True):
    """The peer that has sent a message, and waits for the answer."""

    name: Name
    boot_id: int
    """Tells the peer's process from earlier and later ones with the same name."""
    has_left: Callable[[], bool]
    """Returns whether the peer has closed the connection."""


Answerer: TypeAlias = Callable[[Asker, _Message], PeerAnswer | Awaitable[PeerAnswer]]
"""Answers one type of message, at once or later.  A ``KVSError`` becomes a refusal."""
_Operation: TypeAlias = Coroutine[Any, Any, PeerAnswer]


class Answerers:
    """The one answerer of each type of message."""

    def __init__(
        self, run_operation: Callable[[_Operation], Awaitable[PeerAnswer]]
    ) -> None:
        """:param run_operation: runs an operation, so that a stop waits for it."""
        self._run_operation = run_operation
        self._by_type: dict[type, Answerer[Any]] = {}

    def add(self, message_type: type[_Message], answerer: Answerer[_Message]) -> None:
        """
        Let ``answerer`` answer the messages of exactly this type, not of its subtypes.

        :raises ValueError: if the type has an answerer already.
        """
        if message_type in self._by_type:
            raise ValueError(f"two parts answer {message_type.__name__}")
        self._by_type[message_type] = answerer

    def add_operation(
        self,
        message_type: type[_Message],
        answerer: Callable[[Asker, _Message], _Operation],
    ) -> None:
        """Add an answerer whose running answers a node awaits before it stops."""
        run = self._run_operation
        self.add(message_type, lambda asker, message: run(answerer(asker, message)))

    def table_of(
        self, message_types: Iterable[type[PeerRequest]]
    ) -> dict[type[PeerRequest], Answerer[Any]]:
        """
        Return the answerer of each of these types.

        :raises ValueError: if one of them has none.
        """
        wanted = list(message_types)
        if missing := [one.__name__ for one in wanted if one not in self._by_type]:
            raise ValueError(f"no part answers {', '.join(missing)}")
        return {one: self._by_type[one] for one in wanted}
