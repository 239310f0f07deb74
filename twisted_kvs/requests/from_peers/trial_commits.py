"""
Lets a primary whose disk stalls find out whether the disk of this node works.

If all disks stall, a failover would gain nothing, so the primary stays.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted_kvs.core.messages.peer import Committed, TryCommit
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.messaging.answerers import Answerers, Asker
from twisted_kvs.storage.committer import Committer


@dataclass(eq=False, repr=False)
class TrialCommits:
    """Makes a commit that changes nothing, and answers when it is durable."""

    replica: Replica
    committer: Committer

    def register(self, answerers: Answerers) -> None:
        """Answer ``TryCommit``."""
        answerers.add(TryCommit, self._answer)

    async def _answer(self, asker: Asker, request: TryCommit) -> Committed:
        await self.committer.durable(self.replica.touch())
        return Committed()
