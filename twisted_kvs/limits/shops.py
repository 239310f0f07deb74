"""
Head office's limits of time and memory for the requests of shops, over slow lines.

A shop uploads 1 MB at 64 kbit/s, which takes two minutes.  By the limits for clients,
its request would end after 45 s, at each try.  So a request with a valid link token
fails only when its bytes stop.  It may then hold memory for an hour, so shops have
budgets apart from those of clients, and each shop has only a share of them.

Invariant: a connection counts for the shop of its last admitted request, or for none.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Protocol

from twisted.internet.interfaces import IReactorTime

from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.errors import Overloaded
from twisted_kvs.core.keys.link_rules import MESSAGE_BYTES_MAX
from twisted_kvs.core.memory_limits import PLENTY
from twisted_kvs.core.settings import MIB

from .admission import BoundedCounter, PortState
from .connection_limit import CountedConnection

SHOP_BYTES_PER_S_MIN = 1000
"""The least rate of a slow line: half of 16 kbit/s, for headers and lost packets."""
SILENCE_S = 120.0
"""Time limit for a shop's connection that moves no bytes in a request or answer.  On a
slow line, they may queue for a minute behind those of the shop's other connections."""
PROXY_BYTES_MAX = 4 * MIB
"""
How many bytes a reverse proxy buffers in its sockets, with Linux's defaults.  It may
read nothing more until it has passed them on to the shop.
"""
SHOP_BYTES_MAX = MESSAGE_BYTES_MAX * 3 // 2
"""
Limit for the request bodies and unread answers of one shop: the largest message, and
half as much again for the other rules of its link.
"""
assert PLENTY.shop_answers_bytes >= 2 * SHOP_BYTES_MAX, "one shop must not take it all"
SMALL_BYTES = 64 * 1024
"""A request or answer up to this size, such as a report or an order, passes even while
large ones are refused."""
CONNECTIONS_PER_RULE, SPARE_CONNECTIONS = 6, 10
"""A shop's limit for connections.  A rule needs a stream and a call or two, and as many
connections may seem open after the shop's address has changed."""


class ShopConnection(CountedConnection, Protocol):
    """The interface that these limits need of a connection to the HTTP port."""

    @property
    def held_bytes(self) -> int:
        """The size of its request's body, and of its unread answers."""

    @property
    def is_spare(self) -> bool:
        """Whether it has no request and no unread answer."""


@dataclass(eq=False, slots=True)
class Shop:
    """The connections that one shop has at this node, the oldest first."""

    name: str
    connections: dict[ShopConnection, None] = field(default_factory=dict)
    refused_at: float = -math.inf


class Shops:
    """Admits the requests of shops, and limits what their connections hold."""

    def __init__(self, state: PortState, clock: IReactorTime) -> None:
        self._state, self._clock = state, clock
        self._shops: dict[str, Shop] = {}
        self._answer_refused_at = -math.inf
        self.answers = BoundedCounter(
            state.settings.memory.shop_answers_bytes, "bytes that shops have not read"
        )

    def admit(self, token: LinkToken, connection: ShopConnection, length: int) -> Shop:
        """Count a connection for a shop's new request, or raise ``Overloaded``."""
        state = self._state
        state.turn.check()
        state.connection_limit.check(connection)
        state.shops.check(length)
        if length > SMALL_BYTES and state.shops.body_bytes.used:
            # Leave a quarter to small requests: large ones may stay for an hour.
            reserve = state.settings.body_bytes_in_flight_max // 4
            state.shops.body_bytes.check(length + reserve)
        shop = self._shops.get(token.sub) or Shop(token.sub)
        self.check_share(shop, connection, length)
        if connection not in shop.connections:
            self._make_room(shop, len(token.rules.rules()))
            shop.connections[connection] = None
            self._shops[shop.name] = shop
        return shop

    def _make_room(self, shop: Shop, rule_count: int) -> None:
        limit = SPARE_CONNECTIONS + CONNECTIONS_PER_RULE * rule_count
        if len(shop.connections) >= limit:
            spare = next((one for one in shop.connections if one.is_spare), None)
            if spare is None:
                raise self._refusal(shop, f"{limit} connections")
            del shop.connections[spare]
            spare.close_for_new()

    def leave(self, shop: Shop, connection: ShopConnection) -> None:
        if connection in shop.connections:
            del shop.connections[connection]
            if not shop.connections:
                del self._shops[shop.name]

    def check_share(self, shop: Shop, connection: ShopConnection, size: int) -> None:
        """Raise ``Overloaded`` unless a connection may hold ``size`` bytes in all."""
        if size > SMALL_BYTES:
            others = (one for one in shop.connections if one is not connection)
            if size + sum(one.held_bytes for one in others) > SHOP_BYTES_MAX:
                raise self._refusal(shop, f"{SHOP_BYTES_MAX} bytes under way")

    def check_answer(self, shop: Shop, connection: ShopConnection, size: int) -> None:
        """Raise ``Overloaded`` unless ``size`` bytes may wait for a shop."""
        self.check_share(shop, connection, size)
        if size > SMALL_BYTES:
            try:
                self.answers.check(size)
            except Overloaded:
                self._answer_refused_at = self._clock.seconds()
                raise

    def _refusal(self, shop: Shop, limit: str) -> Overloaded:
        shop.refused_at = self._clock.seconds()
        return Overloaded(f"overloaded: {shop.name} has reached its limit of {limit}")

    def reading_limit_s(self, shop: Shop, sent_bytes: int) -> float:
        """
        Return how long a shop's connection may go without reading any of its answers.

        :param sent_bytes: the bytes that it has read so far, which a reverse proxy may
            still be passing on.
        """
        refused_at = max(shop.refused_at, self._answer_refused_at)
        if self._clock.seconds() - refused_at < SILENCE_S:
            return SILENCE_S  # Dead connections must not keep live ones out for long.
        return SILENCE_S + min(sent_bytes, PROXY_BYTES_MAX) / SHOP_BYTES_PER_S_MIN
