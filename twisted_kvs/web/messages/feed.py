"""
Encodes the change feed of ``GET /v1/watch`` as one JSON object per line.

Rule: R26, feed.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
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
    """Encodes each batch of the change feed as JSON lines, once for all its readers."""

    def __init__(self, tokens: ClientTokens) -> None:
        self._tokens = tokens
        self._texts: WeakKeyDictionary[Watched, bytes] = WeakKeyDictionary()
        self._parts: WeakKeyDictionary[Watched, tuple[bytes, CheckpointLine]] = (
            WeakKeyDictionary()
        )

    def stream(self, watch: Watch) -> Stream:
        write = partial(self.of, is_backup=watch.is_backup)
        return Stream(_FeedChunks(watch, write), LINES)

    def of(self, batch: Watched, *, is_backup: bool = False) -> bytes:
        """
        Return the lines of a batch; the last line is its checkpoint.

        :param is_backup: ``Watch.is_backup``, on which all readers of a batch agree.
        """
        text = self._texts.get(batch)
        if text is None:
            keys, end = self._write(batch, is_backup)
            text = self._texts[batch] = _RESET * batch.reset + keys + to_json(end)
        return text

    def parts_of(
        self, batch: Watched, *, is_backup: bool
    ) -> tuple[bytes, CheckpointLine]:
        """Return the lines about the keys of a batch, and its checkpoint."""
        parts = self._parts.get(batch)
        if parts is None:
            parts = self._parts[batch] = self._write(batch, is_backup)
        return parts

    def _write(self, batch: Watched, is_backup: bool) -> tuple[bytes, CheckpointLine]:
        lines = [
            # Replace line breaks; they occur only as whitespace in a stored JSON value,
            # since strings escape them.
            _encode(line_of(entry, with_part=is_backup))
            .replace(b"\n", b" ")
            .replace(b"\r", b" ")
            for entry in batch.entries
        ]
        # A node that has given up lost writes counts as fresh, but a copy that has them
        # must not take their absence for deletes.
        is_stale = batch.lacks_writes or not batch.fresh
        end = CheckpointLine(
            checkpoint=batch.checkpoint,
            live=batch.live,
            causal_payload=self._tokens.encode(batch.payload),
            stale=is_stale or msgspec.UNSET,
        )
        return b"\n".join([*lines, b""]), end


class _FeedChunks(NamedTuple):
    """The body of one reader's change feed: encoded batches, as ``Chunks``."""

    watch: Watch
    write: Callable[[Watched], bytes]

    async def next(self) -> bytes | None:
        batch = await self.watch.next()
        return None if batch is None else self.write(batch)

    def close(self) -> None:
        self.watch.close()
