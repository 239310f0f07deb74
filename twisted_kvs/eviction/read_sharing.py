"""
Tells the other replicas which keys were read here, so that LRU spares them.

An LRU cache has room for 100 keys, and holds ``k0000`` to ``k0089``, oldest first.
Each replica answers HTTP reads from its own store, so it sees only a part of all
reads::

    node 1    GET k0001
    node 0    takes 50 new keys, and evicts the oldest ones, k0001 among them
    node 1    GET k0001    not found: an eviction is replicated like any write

To store the time of each read with its key would turn every read into a replicated
write.  So each node keeps these times in memory, by a hash of the key, and sends the
new ones to the other live replicas.  Node 0 then ranks ``k0001`` by its read at node 1,
and spares it.  A replica that has restarted or was away gets the latest of all known
reads, including its own.

``Node`` calls ``beat`` in each round of gossip.  ``Evictions.may_choose`` asks
``awaits_reads``, so that a node chooses no victim just after a replica has returned,
while the reads of that replica are on their way.  ``renewals.py`` protects the keys
that are read during the partition itself.

The tests are ``test_reads_elsewhere`` and ``test_restart`` in
``eviction/test_replicas.py``.  All cases:
``docs/internals/protocol/eviction.md``.

Rule: R45, eviction.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field

from twisted.internet.defer import ensureDeferred

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Actor, Name
from twisted_kvs.core.errors import PeerError
from twisted_kvs.core.messages.peer import READS_SENT_MAX, Hello, HelloAnswer
from twisted_kvs.core.replica.records.recent_reads import ReadTimes
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime

READS_ARRIVE_S = 1.5
"""After a partition, a returning replica reports its reads within this time."""


@dataclass(slots=True)
class _Unsent:
    """The reads that one process of a peer has not heard of."""

    actor: Actor | None
    reads: ReadTimes = field(default_factory=lambda: ReadTimes(READS_SENT_MAX))
    is_sending: bool = False


@dataclass(eq=False, repr=False)
class ReadSharing:
    """Sends the times of reads to each live replica, once in each round of gossip."""

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    replica: Replica
    messenger: Messenger

    def __post_init__(self) -> None:
        self._unsent: dict[Name, _Unsent] = {}
        self._away_at: dict[Name, float] = {}
        """When each replica was last believed dead, if that is not long ago."""

    def awaits_reads(self) -> bool:
        """Whether a replica has just returned, so that its reads are on their way."""
        return bool(self._away_at) and not self.members.alive().isdisjoint(
            self._away_at
        )

    def _record_absences(self) -> None:
        members, now, of = self.members, self.runtime.now(), self.replica_set.of
        since = now - READS_ARRIVE_S - 2 * members.longest_delay_s()
        self._away_at = {name: at for name, at in self._away_at.items() if at > since}
        away = [name for name in members.peers - members.alive() if of(name).has_place]
        self._away_at |= dict.fromkeys(away, now)

    def beat(self) -> None:
        """Send the reads since the last call, if the policy is LRU."""
        reads, members = self.replica.recent_reads, self.members
        if reads is None:
            return
        self._record_absences()
        new_reads, before, self._unsent = reads.take_own(), self._unsent, {}
        for peer in sorted(members.peers.intersection(members.replicas())):
            actor, unsent = self.replica_set.of(peer).actor, before.get(peer)
            if unsent is None or unsent.actor != actor:
                # The peer was away, or has restarted and lost its own reads, too.
                unsent = _Unsent(actor)
                unsent.reads.add(reads.known.latest(READS_SENT_MAX))
            self._unsent[peer] = unsent
            unsent.reads.add(new_reads)
            if unsent.reads.times and not unsent.is_sending:
                ensureDeferred(self._send(peer, unsent))

    async def _send(self, peer: Name, unsent: _Unsent) -> None:
        settings, sent, answer = self.runtime.settings, unsent.reads, None
        unsent.reads, unsent.is_sending = ReadTimes(READS_SENT_MAX), True
        with suppress(PeerError):
            answer = await self.messenger.ask(
                peer,
                Hello(self.messenger.header(), reads=sent.times),
                connect_s=settings.gossip_connect_s,
                total_s=settings.gossip_total_s,
            )
        unsent.is_sending = False
        if not isinstance(answer, HelloAnswer):
            sent.add(unsent.reads.times)
            unsent.reads = sent
