"""
Keeps the writes that arrive over a link from another cluster within two limits: the
room below the cap (``eviction/room.py``), and the quota of the shop
(``eviction/quotas.py``).  It also answers the questions about both that
``link_questions.py`` asks.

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
from .mirror_growth import MirrorGrowth
from .retries import Unchanged


@define(eq=False, repr=False, slots=False)
class LinkWrites:
    """Applies the ``LinkOptions`` of the requests that this node executes."""

    _primary_order: PrimaryOrder
    _room: Room
    _quotas: Quotas
    _mirror_growth: MirrorGrowth

    def is_limited(self, options: RequestOptions) -> bool:
        """Whether a link's write has a limit, for which its growth must be measured."""
        is_limited = options.link.for_mirror and self._room.limits_mirrors()
        return is_limited or options.link.quota is not None

    def follow_term(self, options: RequestOptions) -> None:
        """Drop the counts of quotas that a request would use, if they are outdated."""
        if options.link.quota or options.link.asks_usage:
            self._quotas.follow_term(self._primary_order.term)

    def answer(self, options: RequestOptions) -> Unchanged | None:
        """Return the answer to a question about room; None for any other request."""
        link = options.link
        reply: object
        if link.asks_usage:
            reply = self._quotas.usage(link.asks_usage)
        elif not link.asks_room:
            return None
        elif link.quota:
            reply = float(self._quotas.room(link.quota))
        else:
            reply = float(self._room.left(for_mirror=link.for_mirror))
        return Unchanged([msgspec.msgpack.encode(reply)])

    def claim_values(self, accepted: Accepted, batch: OpenBatch) -> None:
        """Measure the values of a link's plain writes, and claim the room for them."""
        options = accepted.request.options
        if self.is_limited(options):
            self.claim(self._mirror_growth.of(accepted, batch), options)

    def claim(self, growth: int, options: RequestOptions) -> None:
        """
        Admit a link's write that grows the data by ``growth`` bytes, or shrinks it.

        :raises CapReached: if it grows the data too much.
        :raises NotReady: while the data is being counted.
        """
        if options.link.quota:
            self._quotas.check(options.link.quota, growth)
        if options.link.for_mirror:
            self._room.claim(growth)
        if options.link.quota:
            self._quotas.note(options.link.quota, growth)
