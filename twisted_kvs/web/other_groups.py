"""What the HTTP endpoints need of the other groups (shards) of a machine (G4 to G6)."""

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
    """
    Splits the causal payloads and change feed checkpoints of a sharded cluster, which
    have one part for each group (shard); see ``groups/parts.py``.
    """

    def open(self, tokens: Sequence[str]) -> tuple[Payload, Callable[[str], str]]:
        """
        Extract this shard's part from a client's causal payloads (session tokens).
        Also return a function that adds the other shards' parts to the response's
        payload.
        """

    def cut_checkpoint(self, token: str, *, prefix: str) -> dict[int, str]:
        """Split a change feed checkpoint into one checkpoint for each group."""


class OtherGroups(Protocol):
    """
    Serves HTTP requests whose keys may belong to other groups (shards) of this machine;
    see ``groups/ports.py``.
    """

    def pass_on(
        self, request: HttpRequest, keys: Iterable[str]
    ) -> Deferred[Answer] | None:
        """
        Forward an HTTP request to the group (shard) that stores its keys; return None
        if this group stores them.

        :raises BadRequest: if the keys have several hash slots.
        """

    def all_keys(
        self, tokens: Sequence[str], client_left: Callable[[], bool] = bool
    ) -> LoadTarget:
        """
        Return the object by which a bulk load or listing reaches the keys of all groups
        (shards).
        """

    async def watch(
        self, watch_options: WatchOptions, tokens: Sequence[str], *, ends: bool
    ) -> Stream:
        """Open one change feed for a prefix across all groups."""
