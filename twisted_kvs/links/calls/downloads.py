"""
Lets a shop go on with a long answer after a cut, even at another node of head office.

Head office runs ``SET price:1`` with 10,000 bytes, and the shop's line carries 2,000 at
a time.  So the shop fetches that page of the change feed in pieces.  After a cut it
dials another node, which must compute the page again.  Meanwhile ``INCR other`` has
moved the feed's checkpoint, which is part of the page::

    first node    {"changes": [price:1 ...], "checkpoint": "A", ...}
    next node     {"changes": [price:1 ...], "checkpoint": "B", ...}

If pieces were slices of the whole answer, those of two nodes would belong to different
texts, and the shop would start again at each node.  So only the longest field travels
in pieces, here ``changes``.  We call it the bulk, and name it by its digest.  The other
fields come whole with the last piece.  Both nodes have the same bulk, so the page takes
six pieces, and none is sent twice.

The bulks differ if the price itself changes.  So the shop keeps the beginnings of
several versions, and each node continues the one that it has.

At head office, ``Office`` answers ``FetchPiece`` from ``LongAnswers``.  In the shop,
``Line.fetch_piece`` adds each piece to a ``Download``.  This module does no I/O.

The case is ``test_each_node_has_another_checkpoint`` in ``links/test_pieces.py``.
"""

from __future__ import annotations

import zlib
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import msgspec

from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.keys.link_rules import MESSAGE_BYTES_MAX
from twisted_kvs.core.lru_cache import LruCache

from .base import RuleCall
from .pieces import PIECE_BYTES_MIN, VERSIONS_MAX, FetchPiece, Piece, digest_of

PIECE_BYTES_MAX, TEXT_BYTES_MAX = 512 * 1024, 4 * 2**20
"""The limits for a piece, after and before compression.  Head office's other clients
wait while it compresses a piece."""
BULKS_BYTES_MAX, OUTLINES_BYTES_MAX = 2 * MESSAGE_BYTES_MAX, 4 * 2**20
"""The memory for the answers that shops are downloading; the longest answer fits."""
_SLICE_BYTES = 16 * 1024
_fields_of = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class _Outline(NamedTuple):
    """An answer without its bulk."""

    digest: str
    around: tuple[bytes, bytes]


class LongAnswers:
    """The answers that shops are downloading from this node of head office."""

    def __init__(self) -> None:
        self._outlines: LruCache[object, _Outline] = LruCache(
            OUTLINES_BYTES_MAX, size=lambda _, one: 500 + sum(map(len, one.around))
        )
        self._bulks: LruCache[str, bytes] = LruCache(
            BULKS_BYTES_MAX, size=lambda _, bulk: 200 + len(bulk)
        )
        """The bulks by digest, not by shop: many shops download the same changes."""

    def cached_piece(self, shop: str, call: FetchPiece) -> Piece | None:
        """Return the next piece; None if the answer must be computed."""
        outline = self._outlines.get((shop, call.rule, call.id))
        bulk = self._bulks.get(outline.digest) if outline else None
        if outline is None or bulk is None:
            return None
        return self._cut(shop, call, outline, bulk)

    def piece_of(self, shop: str, call: FetchPiece, answer: object) -> Piece:
        """Return the next piece of an answer, and keep that for the later pieces."""
        bulk = text = msgspec.json.encode(answer)
        if text.startswith(b'{"'):
            bulk = bytes(max(_fields_of(text).values(), key=len))
        at = text.index(bulk)
        outline = _Outline(digest_of(bulk), (text[:at], text[at + len(bulk) :]))
        return self._cut(shop, call, outline, bulk)

    def _cut(
        self, shop: str, call: FetchPiece, outline: _Outline, bulk: bytes
    ) -> Piece:
        offset = min(call.held.get(outline.digest, 0), len(bulk))
        size = min(max(call.answer_bytes_max, PIECE_BYTES_MIN), PIECE_BYTES_MAX)
        deflated = _deflate(memoryview(bulk)[offset : offset + TEXT_BYTES_MAX], size)
        if len(deflated) <= size and len(bulk) - offset <= TEXT_BYTES_MAX:
            self._outlines.pop((shop, call.rule, call.id))
            self._bulks.pop(outline.digest)
            return Piece(outline.digest, offset, deflated, outline.around)
        self._outlines.put((shop, call.rule, call.id), outline)
        self._bulks.put(outline.digest, bulk)
        return Piece(outline.digest, offset, deflated[:size])


def _deflate(text: memoryview, size: int) -> bytes:
    """Return a compressed text; stop when the result has more than ``size`` bytes."""
    # A line that carries the longest pieces gains nothing by the slower level.
    deflater = zlib.compressobj(1 if size == PIECE_BYTES_MAX else 6)
    deflated = bytearray()
    for start in range(0, len(text), _SLICE_BYTES):
        deflated += deflater.compress(text[start : start + _SLICE_BYTES])
        if len(deflated) > size:
            return bytes(deflated)
    return bytes(deflated + deflater.flush())


@dataclass(eq=False)
class Download:
    """What a shop has of a long answer."""

    call: RuleCall[Any]
    id: str
    began: float
    versions: dict[str, bytearray] = field(default_factory=dict)
    """The beginning of each version of the bulk, by digest; the last used is last."""
    carried_bytes: int = 0

    def next_call(self, bytes_max: int) -> FetchPiece:
        """Return the call for the next piece."""
        return FetchPiece(
            self.call.rule,
            self.id,
            msgspec.Raw(msgspec.json.encode(self.call)),
            {digest: len(bulk) for digest, bulk in self.versions.items()},
            answer_bytes_max=bytes_max,
        )

    def add(self, piece: Piece) -> bytes | None:
        """Keep a piece; after the last, return the JSON of the answer."""
        bulk = self.versions.pop(piece.digest, bytearray())
        try:
            text = zlib.decompressobj().decompress(piece.deflated, TEXT_BYTES_MAX)
        except zlib.error as error:
            raise BadRequest(f"head office has sent a damaged piece: {error}") from None
        if piece.offset != len(bulk) or not (text or piece.around):
            raise BadRequest("head office has sent a piece that does not fit")
        if len(bulk) + len(text) > MESSAGE_BYTES_MAX:
            raise BadRequest(f"an answer has more than {MESSAGE_BYTES_MAX} bytes")
        bulk += text
        self.carried_bytes += len(piece.deflated)
        if piece.around:
            return b"".join([piece.around[0], bulk, piece.around[1]])
        self.versions[piece.digest] = bulk
        if len(self.versions) > VERSIONS_MAX:
            del self.versions[next(iter(self.versions))]
        return None
