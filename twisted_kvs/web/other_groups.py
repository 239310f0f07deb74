"""What the operations for clients need of the other groups of a machine (G4 to G6)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from twisted.internet.defer import Deferred

from twisted_kvs.core.messages.requests import WatchOptions
from twisted_kvs.core.payload import Payload

from .api import Answer, Stream
from .load_target import LoadTarget
from .port.request import HttpRequest


class TokenParts(Protocol):
    """Reads tokens that have a part for each group; see ``groups/parts.py``."""

    def open(self, tokens: Sequence[str]) -> tuple[Payload, Callable[[str], str]]:
        """Return the payload for this group, and what completes its answer's token."""

    def cut_checkpoint(self, token: str, *, prefix: str) -> dict[int, str]:
        """Return a checkpoint for each group."""


class OtherGroups(Protocol):
    """Serves requests that may concern other groups; see ``groups/ports.py``."""

    def pass_on(
        self, request: HttpRequest, keys: Iterable[str]
    ) -> Deferred[Answer] | None:
        """
        Return the answer of the group that has the keys; None if this one has them.

        :raises BadRequest: if the keys have several slots.
        """

    def all_keys(
        self, tokens: Sequence[str], client_left: Callable[[], bool] = bool
    ) -> LoadTarget:
        """Return the keys of all groups, for a client with these payloads."""

    async def watch(
        self, watch_options: WatchOptions, tokens: Sequence[str], *, ends: bool
    ) -> Stream:
        """Follow a prefix in all groups."""
