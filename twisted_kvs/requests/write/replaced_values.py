"""
Keeps a batch that replaces many large hashes from blocking its node.

A batch of 20 kB deletes 500 hashes of 4 MB each.  The write of each needs the remains
of the old value (``core/replica/remains.py``), and to load all would stop the node for
seconds.  The batch cannot be split, because it is atomic.  Nor can it be refused: an
import would send it again for ever.

So each try of the batch loads a few values, and then fails with ``LoadsReplaced``.  The
remains stay in the replica's cache.  ``ReplicaWrites`` tries again, with other work in
between, until a try finds them all.  A client that gives up meanwhile loses nothing of
that progress.

``HashTests.test_batch_that_deletes`` in ``protocol/test_loaded_bytes.py`` plays
the case.

Rules: R21, batches; R64, bounded transactions.
"""

from __future__ import annotations

from collections.abc import Sequence

from twisted_kvs.core import unread
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.core.pages.tree import NotReady
from twisted_kvs.core.replica.pending import PendingSiblings
from twisted_kvs.core.values import merges
from twisted_kvs.core.versions import has_crdt, needs_values, unread_bytes


class LoadsReplaced(NotReady):
    """A request has loaded some of the values that it replaces, and must try again."""


def load_replaced(antichains: PendingSiblings, writes: Sequence[Write]) -> None:
    """
    Prepare the remains that the writes of a request need.

    :raises LoadsReplaced: if they are too many for one turn of the reactor.
    :raises TooLarge: if even the remains do not fit into memory together.
    """
    values, loaded_bytes, kept_bytes = antichains.values, 0, 0
    for write in writes:
        siblings = antichains.applied(write.key)
        if not unread_bytes(siblings):
            continue
        # A plain write needs nothing of plain values, not even which TTL wins.
        if not (has_crdt(siblings) or (merges(write.value) and needs_values(siblings))):
            continue
        if (cost := values.cost_of_remains(siblings)) and (
            loaded_bytes > unread.LOADED_BYTES_MAX
        ):
            raise LoadsReplaced(
                "this node is still reading the large values that the batch replaces; "
                "try again"
            )
        loaded_bytes += cost
        kept_bytes += sum([one.length for one in values.remains(siblings)])
        if kept_bytes > values.remains_bytes_max:
            raise TooLarge(
                "the values that this batch replaces have too many counters; write "
                "fewer keys at once"
            )
