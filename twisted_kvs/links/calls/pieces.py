"""
The calls that carry a long request or answer in pieces; ``Line`` makes them.

An upload is the body of a request that is too long for the line.  A download is a long
answer to a call with ``is_repeatable``, or a long page of a change feed.
"""

from __future__ import annotations

import hashlib
from typing import Annotated, TypeAlias

from msgspec import Meta, Raw

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.keys.link_rules import KINDS

from .base import Count, Message, RuleCall
from .mirrors import Name

REQUEST_BYTES_MAX = 256 * 1024
"""The limit for a request of a shop; proxies allow more by default."""
PIECE_BYTES_MIN = 1024
"""Each piece but the last has at least so many bytes.  This bounds the keys of an
upload, and a shorter piece of a download might hold only zlib's tables."""
WINDOW_S = 2.5
"""
A request, an answer or a burst of pages should occupy the line for this long.  The
bytes that the line carries in this time are its window.  An order waits for up to three
windows.
"""
VERSIONS_MAX = 8
"""Limit for the versions of one answer that a shop downloads side by side.  Each node
of head office computes the answer at another time, and so may have its own version."""
Digest: TypeAlias = Annotated[str, Meta(pattern=r"\A[0-9a-f]{32}\Z")]


class UploadLost(KVSError):
    """The pieces of an upload have expired, or were replaced; its call has not run."""

    code = "upload_lost"
    status = 409


def digest_of(content: bytes) -> str:
    """Return the name of an upload, or of a version of an answer."""
    return hashlib.sha256(content).hexdigest()[:32]


class BeginUpload(RuleCall[int], frozen=True):
    """
    Replace the rule's upload unless it has this digest; return how many of its bytes
    head office has.  Fail if head office has no room for what the call writes.
    """

    digest: Digest
    size: Count
    adds: Count = 0
    """About how many bytes the call writes at least."""
    replaces: Name | None = None
    """The mirror's key that gets those bytes."""
    allowed = KINDS


class PutPiece(RuleCall[int], frozen=True):
    """Add bytes to the upload if it ends at ``offset``; return where it ends then."""

    digest: Digest
    offset: Count
    content: Annotated[bytes, Meta(min_length=1, max_length=REQUEST_BYTES_MAX)]
    allowed = KINDS


class RunUpload(RuleCall[Raw], frozen=True):
    """Remove the complete upload, and return the answer to the call in it."""

    digest: Digest
    allowed = KINDS


class Piece(Message, frozen=True):
    """
    Some bytes of the bulk of an answer, which is the JSON of its longest field.

    The other fields, such as a checkpoint, differ each time that head office computes
    the answer.  So they come whole, with the last piece.
    """

    digest: Digest
    """Names the bulk."""
    offset: Count
    deflated: bytes
    """The bulk from ``offset`` on, compressed with zlib and then cut off."""
    around: tuple[bytes, bytes] | None = None
    """In the last piece: the JSON before and after the bulk."""


class FetchPiece(RuleCall[Piece], frozen=True):
    """Return the next piece of an answer; for ``Follow``, of the first page."""

    id: Annotated[str, Meta(max_length=32)]
    """Names the download, so that no node answers with that of an earlier call."""
    asked: Raw
    """The JSON of the call whose answer is fetched."""
    held: Annotated[dict[Digest, Count], Meta(max_length=VERSIONS_MAX)] = {}
    """How many bytes the shop has of each version of the bulk."""
    allowed = KINDS


CALLS = BeginUpload, PutPiece, RunUpload, FetchPiece
