"""
Keeps the writes of the owner of keys (``core/keys/ownership.py``) within two limits:
the room below the cap (``eviction/room.py``), and a quota (``eviction/quotas.py``).  It
also answers the owner's questions about both, which are writes that write nothing.

Rule: R45, eviction.
"""

from __future__ import annotations

import msgspec
from attrs import define

from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.eviction.quotas import Quotas
from twisted_kvs.eviction.room import Room
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.accepted import Accepted

from .batch import OpenBatch
from .retries import Unchanged
from .stored_growth import StoredGrowth


@define(eq=False, repr=False, slots=False)
class OwnerWrites:
    """Applies the ``OwnerOptions`` of the requests that this node executes."""

    _primary_order: PrimaryOrder
    _room: Room
    _quotas: Quotas
    _stored_growth: StoredGrowth

    def is_limited(self, options: RequestOptions) -> bool:
        """Whether a write has a limit, for which its growth must be measured."""
        is_limited = options.owner.leaves_room and self._room.is_limited()
        return is_limited or options.owner.quota is not None

    def follow_term(self, options: RequestOptions) -> None:
        """Drop the counts of quotas that a request would use, if they are outdated."""
        if options.owner.quota or options.owner.asks_usage:
            self._quotas.follow_term(self._primary_order.term)

    def answer(self, options: RequestOptions) -> Unchanged | None:
        """Return the answer to a question about room; None for any other request."""
        question = options.owner
        reply: object
        if question.asks_usage:
            reply = self._quotas.usage(question.asks_usage)
        elif not question.asks_room:
            return None
        elif question.quota:
            reply = float(self._quotas.room(question.quota))
        else:
            reply = float(self._room.left(leaves_room=question.leaves_room))
        return Unchanged([msgspec.msgpack.encode(reply)])

    def claim_values(self, accepted: Accepted, batch: OpenBatch) -> None:
        """Measure the values of plain writes, and claim the room for them."""
        options = accepted.request.options
        if self.is_limited(options):
            self.claim(self._stored_growth.of(accepted, batch), options)

    def claim(self, growth: int, options: RequestOptions) -> None:
        """
        Admit a write that grows the data by ``growth`` bytes, or shrinks it.

        :raises CapReached: if it grows the data too much.
        :raises NotReady: while the data is being counted.
        """
        if options.owner.quota:
            self._quotas.check(options.owner.quota, growth)
        if options.owner.leaves_room:
            self._room.claim(growth)
        if options.owner.quota:
            self._quotas.note(options.owner.quota, growth)
