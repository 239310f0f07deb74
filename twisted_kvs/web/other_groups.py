"""
The interfaces by which HTTP endpoints reach the other groups (shards) of a machine.

Each group has its own process.  A process relays a request for another group's key, and
asks all groups for a listing, a change feed, a backup or a bulk load.

Rules: G4, relay; G5, payloads with parts; G6, several keys.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from twisted.internet.defer import Deferred

from twisted_kvs.core.messages.exports import ExportOptions
from twisted_kvs.core.messages.requests import WatchOptions
from twisted_kvs.core.payload import Payload

from .api import Answer, Stream
from .bulk.target import LoadTarget
from .port.request import HttpRequest


class TokenParts(Protocol):
    """
    Reads causal payloads and checkpoints with a part per group (``groups/parts.py``).
    """

    def open(self, tokens: Sequence[str]) -> tuple[Payload, Callable[[str], str]]:
        """
        Take encoded causal payloads (``tokens``).  Return this group's part, and a
        function that adds the other groups' parts to the payload of the answer.
        """

    def split_checkpoint(self, token: str, *, prefix: str) -> dict[int, str]:
        """Split a change feed checkpoint into one checkpoint for each group."""


class OtherGroups(Protocol):
    """Answers requests that may concern other groups; see ``groups/ports.py``."""

    def pass_on(
        self, request: HttpRequest, keys: Iterable[str]
    ) -> Deferred[Answer] | None:
        """
        Forward a request to the group that stores its keys; None if this group does.

        :raises BadRequest: if the keys have several slots.
        """

    def all_keys(
        self, tokens: Sequence[str], client_left: Callable[[], bool] = lambda: False
    ) -> LoadTarget:
        """Return a ``LoadTarget`` for all groups; ``tokens`` are causal payloads."""

    async def watch(
        self, watch_options: WatchOptions, tokens: Sequence[str], *, ends: bool
    ) -> Stream:
        """
        Open one change feed for a prefix across all groups.

        :param tokens: the encoded causal payloads of the request.
        :param ends: whether the feed ends when the reader has caught up.
        """

    async def export(self, options: ExportOptions, tokens: Sequence[str]) -> Stream:
        """Take a snapshot of each group, and return their backups as one."""
