"""A client of the change feed at a simulated node."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

import msgspec
from twisted.internet.defer import Deferred, ensureDeferred

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.messages.requests import WatchOptions
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.requests.feed.watching import CATCH_UP_S
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.api import Stream

answers_of = lru_cache(maxsize=4)(Answers)
"""A port has one for all of its readers."""


class Reader:
    """A reader of the feed that keeps a copy of the keys."""

    def __init__(self, case: ClusterCase, node: int, **watch_options: Any) -> None:
        """Open a stream at a node."""
        self.case = case
        self.copy: dict[str, Any] = {}
        self.lines: list[dict[str, Any]] = []
        self.texts: list[bytes] = []
        ends = watch_options.pop("ends", False)
        payload = watch_options.pop("payload", EMPTY_PAYLOAD)
        opening = answers_of(case.node(node)).watch(
            WatchOptions(**watch_options), payload, ends=ends
        )
        stream = case.cluster.wait(opening, limit_s=2 * CATCH_UP_S)
        assert isinstance(stream, Stream)
        self.pieces = stream.pieces
        self.waiting: Deferred[bytes | None] | None = None
        self.ended = False
        self.read()

    def read(self, seconds: float = 0.0) -> None:
        """Read what arrives within some seconds."""
        clock = self.case.cluster.clock
        until = clock.seconds() + seconds
        while not self.ended:
            if self.waiting is None:
                self.waiting = ensureDeferred(self.pieces.next())
            if self.waiting.called:
                piece = self.case.successResultOf(self.waiting)
                self.waiting = None
                self._take(piece)
            elif clock.seconds() >= until:
                return
            else:
                self.case.cluster.advance(0.01)

    def _take(self, piece: bytes | None) -> None:
        if piece is None:
            self.ended = True
            return
        self.texts.append(piece)
        for line in piece.splitlines():
            fields = msgspec.json.decode(line)
            self.lines.append(fields)
            if fields["type"] == "reset":
                self.copy.clear()
            elif fields["type"] == "key" and fields.get("deleted"):
                self.copy.pop(fields["key"], None)
            elif fields["type"] == "key":
                self.copy[fields["key"]] = fields.get("value")

    @property
    def checkpoint(self) -> str:
        """The last checkpoint."""
        return str(self.lines[-1]["checkpoint"])
