"""
Where the other nodes are: their sites, and the round trips to them.

A *site* is a set of nodes with the same ``KVS_SITE``.  ``is_remote`` tells whether a
peer is at another site, and ``is_far`` whether its answers take longer than a write
waits for a second copy.

Rules: R3, write; R39, sites; R40, round trips.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable, Sequence

from twisted_kvs.core.causality import Name
from twisted_kvs.core.cluster.round_trip import RoundTrip
from twisted_kvs.core.messages.options import WHOLE_CLUSTER
from twisted_kvs.runtime.environment import Runtime

ROUND_TRIP_MAX_S = 0.3
"""Each round trip to a peer extends a time limit by at most this many seconds."""
CONNECT_TRIPS = 2
"""Round trips until a new connection can be used: one for TCP, one for TLS."""
ANSWER_TRIPS = CONNECT_TRIPS + 1
"""Round trips until a message has its answer, if it needs a new connection."""


class Sites:
    """The site of each node and its distance, as this node knows them."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._announced: dict[Name, str] = {runtime.me: runtime.settings.site}
        self._round_trips: defaultdict[Name, RoundTrip] = defaultdict(RoundTrip)
        settings = runtime.settings
        self.own = settings.site
        """This node's site, whose primary runs its clients' commands of local keys."""
        self.is_solitary = settings.redis_local and not self.own
        """Whether this node has ``KVS_REDIS_LOCAL`` and no site.  It then acts as a
        site of its own, and orders its Redis clients' commands without a primary."""

    @property
    def deciding(self) -> str:
        """The site whose primary runs conditions and scripts on local keys."""
        runtime = self._runtime
        return WHOLE_CLUSTER if runtime.settings.redis_local else runtime.key_rules.home

    def of(self, name: Name) -> str | None:
        """Return a node's ``KVS_SITE``, which may be empty; None if it is unknown."""
        return self._announced.get(name)

    def learn(self, peer: Name, site: str) -> None:
        """Record the site that a peer has announced."""
        self._announced[peer] = site

    def keep_only(self, names: Container[Name]) -> None:
        """Forget the sites and round trips of all peers but these."""
        for known in (self._announced, self._round_trips):
            for name in [n for n in known if n not in names and n != self._runtime.me]:
                del known[name]

    def extra_replicas(self, alive: Sequence[Name], k: int) -> list[Name]:
        """
        List one more replica for each site that has none of the first ``k`` live
        members: the first live member of that site.

        :param alive: the members believed alive, in view order.
        """
        sites = [self.of(name) for name in alive]
        return [
            alive[at]
            for at, site in enumerate(sites)
            if site and at >= k and sites.index(site) == at
        ]

    def is_local(self, name: Name) -> bool:
        """Whether a node is at this node's site; without sites, every node is."""
        if self.is_solitary:
            return name == self._runtime.me
        return not self.own or self.of(name) == self.own

    def is_remote(self, name: Name) -> bool:
        """
        Whether a node is at another site, so that clients must not wait for it.

        With ``KVS_REDIS_LOCAL`` and no site name, the round-trip time decides instead.
        """
        return self.is_far(name) if self.is_solitary else not self.is_local(name)

    def measured(self, peer: Name, asked_at: float, peer_lag_s: float) -> None:
        """
        Record that a peer has just answered a message sent at ``asked_at``.

        :param peer_lag_s: the event loop lag that the peer has last reported.
        """
        now, lag_s = self._runtime.now(), self._runtime.turn.lag_s + peer_lag_s
        self._round_trips[peer].add(now - asked_at, now, lag_s=lag_s)

    def round_trip_s(self, peer: Name) -> float:
        """Return the round-trip time to a peer; 0 until it is measured."""
        return self._round_trips[peer].seconds or 0.0

    def is_far(self, peer: Name) -> bool:
        """
        Whether a round trip to a peer takes longer than a write waits for it.
        """
        seconds = self._round_trips[peer].seconds or 0.0
        return seconds > self._runtime.settings.push_ack_s

    def may_be_far(self, peer: Name) -> bool:
        """Whether a peer seems far, but has not answered often enough to tell."""
        return self._round_trips[peer].may_exceed(self._runtime.settings.push_ack_s)

    def is_distant(self, peer: Name) -> bool:
        """Whether a peer is far away or at another site, and so is asked last."""
        return self.is_far(peer) or self.is_remote(peer)

    def delay_s(self, peer: Name) -> float:
        """
        Return the seconds that each round trip to a peer adds to a time limit.  That is
        0 unless ``is_far``, because the limits in ``Settings`` allow for short round
        trips.
        """
        if not self.is_far(peer):
            return 0.0
        return min(self.round_trip_s(peer), ROUND_TRIP_MAX_S)

    def longest_delay_s(self, peers: Iterable[Name]) -> float:
        """
        Return the longest ``delay_s`` of some peers; a peer at another site gets the
        maximum until its round trip is measured.
        """
        delays = [
            ROUND_TRIP_MAX_S
            if self._round_trips[peer].seconds is None and self.is_remote(peer)
            else self.delay_s(peer)
            for peer in peers
        ]
        return max(delays, default=0.0)
