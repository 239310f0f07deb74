"""
Receipts: a pop stores what it has taken, until its client has got the reply (R43).

The client's node confirms the receipt when it has sent the reply.  If that never
happens, the primary puts the elements back.  So an unanswered pop loses nothing.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import compress

import msgspec

from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.rows import head_of

from .replies import Reply, Shaped


class Receipt(msgspec.Struct, array_like=True, gc=False):
    """
    A stored copy of the elements popped from one end of a list, or from a sorted set.
    The primary puts them back if the client never gets the reply.
    """

    contents: list[bytes]
    """The elements or members, in the order in which they were popped."""
    left: bool = False
    scores: list[bytes] = []
    """The score of each member; empty for a list."""
    moved: tuple[str, bytes] | None = None
    """For BLMOVE: the list to which the element has gone, and its position there."""
    expires: int = 0
    """The expiry time of the popped key.  If the pop has emptied the key and is undone,
    the key gets this expiry time again."""
    origin: str = ""
    """The node to which the popping client is connected; it confirms the pop."""
    repeatable: bool = False
    """Whether the pop came with an ``Idempotency-Key``, so that the client's retry may
    still fetch the popped elements."""

    @property
    def kind(self) -> ValueKind:
        """The type of the key that was popped."""
        return ValueKind.ZSET if self.scores else ValueKind.LIST


unpack_receipt = msgspec.msgpack.Decoder(Receipt).decode


class MustLeaveSite(Exception):
    """A command is about to pop, and this node is not the primary of the cluster."""


def add_receipt(receipts: dict[str, Receipt], key: str, receipt: Receipt) -> None:
    """
    Add a receipt (the record of popped elements) to those of a transaction.
    Consecutive pops from the same end of one key share a receipt.
    """
    name, last = next(reversed(receipts.items()), ("", receipt))
    if (head_of(name), last.left, last.kind) == (
        head_of(key),
        receipt.left,
        receipt.kind,
    ):
        last.contents += receipt.contents
        last.scores += receipt.scores
    else:
        receipts[key] = receipt


def handed_out(receipts: dict[str, Receipt], replies: Reply) -> dict[str, Receipt]:
    """
    Return the receipts (records of popped elements) reduced to the elements that appear
    in the replies: a script may pop elements that it does not return.
    """
    texts = set(_texts_in(replies))
    for receipt in receipts.values():
        kept = [one in texts for one in receipt.contents]
        receipt.contents = list(compress(receipt.contents, kept))
        receipt.scores = list(compress(receipt.scores, kept))
    return {key: receipt for key, receipt in receipts.items() if receipt.contents}


def _texts_in(reply: Reply) -> Iterator[bytes]:
    if isinstance(reply, bytes):
        yield reply
    elif isinstance(reply, list | Shaped):
        for item in reply.items if isinstance(reply, Shaped) else reply:
            yield from _texts_in(item)
