"""
Keeps a pop from losing its job if the reply never reaches the worker.

The primary runs a pop, but the worker may be connected to another node, which can die
before it has passed the reply on::

    worker at node 3    BLPOP q 0        blocks; then node 3 dies
    producer            RPUSH q a b c    the primary pops "a" for that worker
                                         no worker has "a", and q lacks it

So the pop also writes a receipt, in the same commit: an internal key with the popped
elements and the name of the client's node.  That node deletes the receipt when it has
sent the reply.  If it does not, the primary pushes the elements back, and ``q`` is
``a b c`` again.  The primary could instead hide the element in its memory until the
reply is sent.  But then each command, each site and the next primary would have to know
of it.  A receipt is replicated like any other write.

The price is that a job may run twice: a node can die after it has sent the reply, and
before it has deleted the receipt.

Each pop in ``families/pops.py``, and ``XREADGROUP``, calls ``check_may_pop`` when it
finds an element: only the primary of the whole cluster may pop, or two sites would hand
out the same job.  It then calls ``keep_receipt``, unless it has ``NOACK`` or is a move
that does not block.  ``steps.py`` writes the result of ``receipts_in`` when the
command, transaction or script (the step) ends.  ``requests/queues/confirmations.py``
deletes receipts, and ``requests/queues/redelivery.py`` undoes the pops of the others.

The example is part of ``test_the_node_of_a_worker_dies`` in
``resp/test_queues.py``.  All cases: ``docs/internals/protocol/queues.md``.

Rules: R43, pops; R44, blocked clients.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import compress

import msgspec
from msgspec.structs import replace

from twisted_kvs.commands.node_state.step_context import StepContext
from twisted_kvs.commands.replies import Reply, Shaped
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.crdt.draft import Draft
from twisted_kvs.core.keys.rows import head_of, receipt_key
from twisted_kvs.core.messages.requests import Wait

RECEIPT_BYTES = 2**20
"""Elements are added to a receipt until it has this size.  So a receipt fits into a
value, and one step can put its elements back."""
_ELEMENT_BYTES = 100
"""The bytes that each element adds to a receipt, beside its content."""


class Receipt(msgspec.Struct, array_like=True, gc=False):
    """
    The elements that pops have taken from one end of a list, a sorted set or a stream.

    In the module's example, ``contents`` is ``[b"a"]``, ``left`` is True, and
    ``origin`` is the name of node 3.  So an undo pushes ``a`` to the left end.
    """

    contents: list[bytes]
    """The elements or members, in the order in which they were popped."""
    left: bool = False
    scores: list[bytes] = []
    """The score of each member; empty for a list."""
    moved: tuple[str, bytes] | None = None
    """For BLMOVE: the list to which the element has gone, and its position there."""
    expires: int = 0
    """When the key was to expire; an undo restores this time if the pop has emptied the
    key."""
    origin: str = ""
    """The name of the client's node, which must confirm the pop."""
    repeatable: bool = False
    """Whether a retry with the client's ``Idempotency-Key`` may fetch the elements."""
    group: tuple[bytes, bytes] | None = None
    """For XREADGROUP: the group and the consumer; ``contents`` are the ids."""

    @property
    def kind(self) -> ValueKind:
        """The type of the key that was popped."""
        if self.group is not None:
            return ValueKind.STREAM
        return ValueKind.ZSET if self.scores else ValueKind.LIST


unpack_receipt = msgspec.msgpack.Decoder(Receipt).decode


class MustLeaveSite(Exception):
    """A step must run at the primary of the cluster, for example to pop."""


class Pops(msgspec.Struct, gc=False):
    """The pops of one step: whether they may run here and now, and their receipts."""

    _context: StepContext
    wait: Wait | None
    receipts: dict[str, Receipt] = {}
    """The receipts of the step, by their internal keys."""
    read_lists: set[str] = set()
    """The lists whose elements the step has read.  To remove elements from them
    afterwards counts as a pop."""
    _free_bytes: int = 0
    """The bytes that the last receipt can still take."""

    def check_may_pop(self) -> None:
        """Raise ``MustLeaveSite`` unless this node is the cluster's primary."""
        if not self._context.pops.may_pop:
            raise MustLeaveSite

    def check_removal(self, key: str) -> None:
        """
        Raise ``MustLeaveSite`` if a removal counts as a pop, and this node may not pop.

        It counts as a pop if the step has read elements of the list before.
        """
        if key in self.read_lists:
            self.check_may_pop()

    def must_queue(self, key: str) -> bool:
        """
        Return whether a blocking pop must wait although the key has elements, because
        other blocked clients are ahead of it.
        """
        room = self._context.pops.room
        return bool(self.wait and room and room.defers(key, self.wait))

    def is_woken_by_other(self, key: str) -> bool:
        """Return whether a blocked command runs for a write of another key."""
        room = self._context.pops.room
        return bool(self.wait and room and room.woken_by(self.wait) not in (None, key))

    def keep_receipt(self, key: str, draft: Draft, receipt: Receipt) -> None:
        """Record a pop; consecutive pops from one end of a key share receipts."""
        context, wait = self._context, self.wait
        assert context.writes.editor is not None
        receipt.expires = draft.state.history.lifetime.expires
        receipt.origin = wait.ticket.node if wait else context.pops.origin
        receipt.repeatable = context.pops.repeatable and not wait
        name, last = next(reversed(self.receipts.items()), ("", receipt))
        source = key, receipt.left, receipt.kind, receipt.group
        if (head_of(name), last.left, last.kind, last.group) != source:
            self._free_bytes = 0
        for at, content in enumerate(receipt.contents):
            if self._free_bytes <= 0:
                last = replace(receipt, contents=[], scores=[])
                self.receipts[receipt_key(key, context.writes.editor.new_tag())] = last
                self._free_bytes = RECEIPT_BYTES
            last.contents.append(content)
            last.scores += receipt.scores[at : at + 1]
            self._free_bytes -= _ELEMENT_BYTES + len(content)

    def receipts_in(self, replies: Reply) -> dict[str, Receipt]:
        """
        Return the receipts, reduced to the elements that appear in the replies: a
        script may pop elements that it does not return.
        """
        texts = set(_texts_in(replies))
        for receipt in self.receipts.values():
            is_returned = [one in texts for one in receipt.contents]
            receipt.contents = list(compress(receipt.contents, is_returned))
            receipt.scores = list(compress(receipt.scores, is_returned))
        return {key: one for key, one in self.receipts.items() if one.contents}


def _texts_in(reply: Reply) -> Iterator[bytes]:
    if isinstance(reply, bytes):
        yield reply
    elif isinstance(reply, list | Shaped):
        for item in reply.items if isinstance(reply, Shaped) else reply:
            yield from (item,) if type(item) is bytes else _texts_in(item)
