"""Simulated nodes that answer ``GET /v1/watch``."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, NamedTuple
from urllib.parse import parse_qs

from twisted.internet.defer import Deferred

from twisted_kvs.core.errors import BadCheckpoint, KVSError
from twisted_kvs.metrics import Kind
from twisted_kvs.web.api import Answer, Stream
from twisted_kvs.web.port.request import HttpRequest, Right, Route

from .memory import World

PAGE_KEYS = 2
BEAT_S = 10.0
WRITE = {"etag": "9c1f", "timestamp": "17.000001", "node_id": 2}


class Place(NamedTuple):
    """The content of a checkpoint."""

    done: int
    """How many changes were reported."""
    after: str | None = None
    """The last key of a listing that is not complete; None if it is."""


class Feeds:
    """The changes that all nodes know, and the readers of all nodes."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.changes: list[tuple[str, Any]] = []
        """Key and value; None means deleted."""
        self.horizon = 0
        """The nodes have forgotten deletions before this change."""
        self.asked: list[HttpRequest] = []
        self.refusal: KVSError | None = None
        """The error that all nodes answer with."""
        self.withheld = False
        """Whether the nodes send no checkpoints."""
        self.awaited: list[Deferred[None]] = []

    def write(self, *changes: tuple[str, Any]) -> None:
        """Change keys at one moment, and wake the readers."""
        self.changes += changes
        awaited, self.awaited = self.awaited, []
        for reader in awaited:
            reader.callback(None)

    def match(self, request: HttpRequest) -> Route:
        """Return the only route."""
        return Route(self._answer, Kind.GET, Right.KNOWN)

    def _answer(self, request: HttpRequest) -> Answer | Stream:
        if self.refusal is not None:
            raise self.refusal
        if request.path == b"/v1/keys":
            joined = {"result": "success", "causal_payload": "v1.joined"}
            return Answer(200, json.dumps(joined).encode())
        assert request.path == b"/v1/watch", request.path
        self.asked.append(request)
        query = {name: one for name, [one] in parse_qs(request.query.decode()).items()}
        since = query.get("since", "")
        if since == "now":
            place: Place | None = Place(len(self.changes))
        elif since and not since.startswith("c1."):
            raise BadCheckpoint("this is not a checkpoint")
        else:
            place = Place(*json.loads(bytes.fromhex(since[3:]))) if since else None
        values = query.get("values") != "false"
        reader = Reader(self, query.get("prefix", ""), place, values)
        return Stream(reader, "application/x-ndjson")


class Reader:
    """One stream."""

    def __init__(
        self, feeds: Feeds, prefix: str, place: Place | None, values: bool
    ) -> None:
        self._feeds = feeds
        self._prefix = prefix
        self._place = place
        self._values = values
        self._pieces: list[bytes] = []
        self._live = False

    async def next(self) -> bytes:
        """Return the next piece, which may end within a line."""
        if not self._pieces:
            if self._live and self._place == Place(len(self._feeds.changes)):
                await self._wait()
            text = b"".join(json.dumps(line).encode() + b"\n" for line in self._page())
            self._pieces = [text[:20], text[20:]]
        return self._pieces.pop(0)

    def close(self) -> None:
        """Do nothing."""

    def _wait(self) -> Deferred[None]:
        change: Deferred[None] = Deferred()
        self._feeds.awaited.append(change)

        def beat(*_: object) -> None:
            if change in self._feeds.awaited:
                self._feeds.awaited.remove(change)

        return change.addTimeout(BEAT_S, self._feeds.world, onTimeoutCancel=beat)

    def _page(self) -> Iterator[dict[str, Any]]:
        changes, place = self._feeds.changes, self._place
        if place is None or place.done < self._feeds.horizon:
            yield {"type": "reset"}
            place = Place(len(changes), "")
        state = dict(changes)
        if place.after is None:
            keys = list(dict.fromkeys(key for key, _ in changes[place.done :]))
            place = Place(len(changes))
        else:
            rest = sorted(key for key in state if key > (place.after or ""))
            keys = [key for key in rest if state[key] is not None][:PAGE_KEYS]
            place = Place(place.done, keys[-1] if len(keys) == PAGE_KEYS else None)
        for key in keys:
            if key.startswith(self._prefix):
                shown = {"value": state[key]} if self._values else {}
                known = {"deleted": True} if state[key] is None else WRITE | shown
                yield {"type": "key", "key": key, **known}
        self._place, self._live = place, place == Place(len(changes))
        if not self._feeds.withheld:
            yield {
                "type": "checkpoint",
                "checkpoint": "c1." + json.dumps(place).encode().hex(),
                "live": self._live,
                "causal_payload": f"v1.{place.done}",
            }
