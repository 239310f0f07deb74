"""
Finds out whether the disks of replicas work, by a commit that changes nothing.

A primary whose disk stalls asks its successor: if all disks stall, a failover would
gain nothing, so the primary stays.

A reader asks all replicas if it must know that a write has not happened.  A pull is not
enough for that.  A primary whose disk stalls steps down, and answers pulls without its
last writes; they appear when the stall ends.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted.internet.defer import ensureDeferred

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.messages.peer import Committed, TryCommit
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.messaging.answerers import Answerers, Asker
from twisted_kvs.replication.messaging.probes import Probes
from twisted_kvs.storage.committer import Committer


@dataclass(eq=False, repr=False)
class TrialCommits:
    """Makes trial commits for peers, and asks them for theirs."""

    members: Members
    replica: Replica
    committer: Committer
    probes: Probes

    def register(self, answerers: Answerers) -> None:
        """Answer ``TryCommit``."""
        answerers.add(TryCommit, self._answer)

    async def _answer(self, asker: Asker, request: TryCommit) -> Committed:
        await self.committer.durable(self.replica.touch())
        return Committed()

    async def flush_replicas(self) -> bool:
        """Return whether all replicas have committed the writes that they had begun."""
        members, committer = self.members, self.committer
        names = [name for name in members.replicas() if name != members.me]
        if not members.alive().issuperset(names):
            return False
        asked = [ensureDeferred(self.probes.try_request(n, TryCommit())) for n in names]
        has_own = await committer.commit_within(committer.settings.gossip_progress_s)
        answers = [await answer for answer in asked]
        return has_own and all(isinstance(one, Committed) for one in answers)
