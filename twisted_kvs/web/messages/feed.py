"""
Encodes the change feed of ``GET /v1/watch`` as one JSON object per line (R26).

Rule: R26, feed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple
from weakref import WeakKeyDictionary

import msgspec

from twisted_kvs.core.messages.results import Watched
from twisted_kvs.requests.feed.watching import Watch
from twisted_kvs.requests.tokens import ClientTokens
from twisted_kvs.web.api import Stream

from .bodies import CheckpointLine, ResetLine, line_of, to_json

LINES = "application/x-ndjson"
_encode = msgspec.json.Encoder().encode
_RESET = to_json(ResetLine())


class FeedLines:
    """Encodes each page of the change feed as JSON lines, once for all its readers."""

    def __init__(self, tokens: ClientTokens) -> None:
        self._tokens = tokens
        self._texts: WeakKeyDictionary[Watched, bytes] = WeakKeyDictionary()
        self._parts: WeakKeyDictionary[Watched, tuple[bytes, CheckpointLine]] = (
            WeakKeyDictionary()
        )

    def stream(self, watch: Watch) -> Stream:
        return Stream(_Pages(watch, self.of), LINES)

    def of(self, page: Watched) -> bytes:
        """Return the lines of a page; the last one is its checkpoint."""
        text = self._texts.get(page)
        if text is None:
            keys, end = self._write(page)
            text = self._texts[page] = _RESET * page.reset + keys + to_json(end)
        return text

    def parts_of(self, page: Watched) -> tuple[bytes, CheckpointLine]:
        """Return the lines about the keys of a page, and its checkpoint."""
        parts = self._parts.get(page)
        if parts is None:
            parts = self._parts[page] = self._write(page)
        return parts

    def _write(self, page: Watched) -> tuple[bytes, CheckpointLine]:
        lines = [
            # Only between the parts of a stored value: in texts they are escaped.
            _encode(line_of(entry)).replace(b"\n", b" ").replace(b"\r", b" ")
            for entry in page.entries
        ]
        end = CheckpointLine(
            checkpoint=page.checkpoint,
            live=page.live,
            causal_payload=self._tokens.encode(page.payload),
            stale=msgspec.UNSET if page.fresh else True,
        )
        return b"\n".join([*lines, b""]), end


class _Pages(NamedTuple):
    """The body of one reader's change feed: encoded pages, as ``Chunks``."""

    watch: Watch
    write: Callable[[Watched], bytes]

    async def next(self) -> bytes | None:
        page = await self.watch.next()
        return None if page is None else self.write(page)

    def close(self) -> None:
        self.watch.close()
