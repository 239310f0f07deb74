"""
Adapts gossip to peers that are at another site, or accept no connections.

At a single site whose nodes all reach each other, nothing here has any effect.

Rules: R23, the primary; R41, links between sites.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted.internet.defer import ensureDeferred

from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.peer import Hello, HelloAnswer
from twisted_kvs.replication.messaging.polls import Polls
from twisted_kvs.replication.messaging.site_routes import IdleRemotePeers, SiteFetchLock
from twisted_kvs.storage.committer import Committer


@dataclass(eq=False, repr=False)
class GossipRoutes:
    """Reads and writes what ``Hello`` and its answer say about the network."""

    committer: Committer
    polls: Polls
    idle_peers: IdleRemotePeers
    site_lock: SiteFetchLock

    def heard_answer(self, peer: Name, answer: HelloAnswer) -> None:
        """Begin to poll a peer that cannot connect to this node."""
        if answer.poll_me:
            ensureDeferred(self.polls.poll(peer))

    def has_no_news(self, peer: Name, answer: HelloAnswer) -> bool:
        """
        Whether to skip the deltas although the digests differ, because nothing has
        changed: the digests of a proxy and a replica differ even if both are idle.
        """
        is_unchanged = self.idle_peers.has_no_news(peer, answer.header.digest)
        # A peer that cannot connect to this node learns only from an exchange which
        # writes it lacks.
        return is_unchanged and not answer.poll_me

    def exchanged(self, peer: Name, began_at: float, answer: HelloAnswer) -> None:
        """Record a successful exchange, after which the peer may count as idle."""
        self.idle_peers.exchanged(peer, began_at, answer.header.digest)

    def objects_to_fetch(self, peer: Name, hello: Hello) -> bool:
        """
        Whether a peer asks for the site's lock for fetching a large delta from another
        site, and this node refuses it.
        """
        # A node with a full disk does not compete for the site's lock: it would fetch
        # in vain, and hold up its site.
        may_object = hello.fetches and not self.committer.falls_behind
        return may_object and self.site_lock.objects(peer)

    def wants_polls(self, peer: Name) -> bool:
        """Whether this node cannot connect to a peer, which should therefore poll."""
        return self.polls.expects(peer)
