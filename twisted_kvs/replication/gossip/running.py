"""
Runs the gossip exchanges that this node starts, and counts and logs their outcomes.

One exchange is under way per peer.  ``exchange.py`` has the steps of an exchange.

Rule: R19, gossip.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass

from twisted.internet.defer import Deferred, ensureDeferred, gatherResults
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import (
    Name,
)
from twisted_kvs.core.errors import (
    DiskFull,
    PeerError,
    PeerTimedOut,
    PeerUnreachable,
)
from twisted_kvs.metrics import Metric, Outcome, counter
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.messaging.peer_problems import PeerProblems
from twisted_kvs.replication.messaging.site_routes import (
    IdleRemotePeers,
)
from twisted_kvs.replication.own_standing import ExchangeRequest, OwnStanding
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.waiters import Waiters

from .exchange import Gossip


@dataclass(eq=False, repr=False)
class Exchanges:
    """Starts exchanges; callers share the one that is under way with a peer."""

    _log = Logger()

    runtime: Runtime
    members: Members
    standing: OwnStanding
    messenger: Messenger
    problems: PeerProblems
    idle_peers: IdleRemotePeers
    gossip: Gossip

    def __post_init__(self) -> None:
        self._started_at: dict[Name, float] = {}
        """When this node last started an exchange with each peer."""
        self.under_way: dict[Name, Waiters[bool]] = {}
        """For each exchange that this node runs: the Deferreds to fire at its end."""
        self.exchanges = 0
        self.outcomes = dict.fromkeys(Outcome, 0)
        self.standing.next_exchange_request().addCallback(self._start_requested)

    def _start_requested(self, request: ExchangeRequest) -> None:
        self.standing.next_exchange_request().addCallback(self._start_requested)
        started = gatherResults([self.start(peer) for peer in request.peers])
        started.addCallback(lambda _: request.ended.callback(None))

    def started_at(self, peer: Name) -> float:
        """Return when this node last started an exchange with a peer, if ever."""
        return self._started_at.get(peer, -math.inf)

    def start(self, peer: Name) -> Deferred[bool]:
        """
        Start a gossip exchange with a peer, or join one that is under way.

        :returns: fires with whether the exchange succeeded; never fails.
        """
        if peer in self.under_way:
            return self.under_way[peer].wait()
        self.under_way[peer] = Waiters()
        ended = self.under_way[peer].wait()
        self._started_at[peer] = self.runtime.now()
        self.exchanges += 1

        def done(result: bool | Failure) -> None:
            if isinstance(result, Failure):
                self.outcomes[Outcome.FAILED] += 1
                self._log.failure(
                    "internal error during gossip with {peer}; trying again",
                    failure=result,
                    peer=peer,
                )
            self.under_way.pop(peer).wake(result is True)

        ensureDeferred(self._exchange(peer)).addBoth(done)
        return ended

    async def _exchange(self, peer: Name) -> bool:
        try:
            outcome = await self.gossip.exchange_with(peer)
        except PeerUnreachable:
            # Log nothing here: one line is logged when the peer is believed dead.
            outcome = Outcome.UNREACHABLE
        except DiskFull:
            outcome = Outcome.DISK_FULL
            self._log.debug("no disk space for the data that {peer} sent", peer=peer)
        except PeerError as error:
            timed_out = isinstance(error, PeerTimedOut)
            outcome = Outcome.TIMED_OUT if timed_out else Outcome.BAD
            # A node that stops closes its connections, and another node may get its
            # address.
            members = self.members
            has_stop = self.messenger.is_stopping or members.peer(peer).is_stopping
            if peer in members.peers and not has_stop:
                self.problems.warn(peer, error)
        self.outcomes[outcome] += 1
        self.pass_on_signs_of_life(peer)
        return outcome in (Outcome.EQUAL, Outcome.EXCHANGED)

    def pass_on_signs_of_life(self, peer: Name) -> None:
        """Gossip within this site, if it needs to hear that an idle peer is alive."""
        for name in self.idle_peers.to_inform(peer):
            self.start(name)

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_exchanges",
            "Gossip exchanges that this node has started, by outcome.",
            self.outcomes,
            "outcome",
        )
