"""
Applies a delta, the writes that this node lacks, completely or not at all.

A version vector only counts writes, and a delta leaves out those that were overwritten.
So a part of a delta does not tell which writes the node may count as received.  During
a partition, node 1 makes four writes::

    1: k0 = a      2: k1 = old      3: k1 = new      4: k2 = b

The delta for node 2 has writes 1, 3 and 4.  Say that it travels in parts, each part
advances the version vector, and the network fails again after the first.  Node 2 would
then count writes 1 and 2 as received, although it has neither value of ``k1``.  It
would answer 404 to the client that wrote ``old``, and not mark that as stale.  With
several writers, no order of the parts avoids this.

One transaction for the whole delta would be correct, but with 100,000 versions it would
block all clients for seconds.  So the parts become a stage: they are stored, but
invisible.  When all have arrived, one small commit shows them and advances the version
vector.  In the case, node 2 marks its 404 as stale, and answers ``new`` after the heal.

A part is requested up to ``PART_TRIES`` times; then the stage is dropped.  If the
sender has only closed its snapshot, the node keeps the stage and asks for the rest.

``GossipDeltas`` and ``Pulls`` call ``take`` with each delta that arrives.
``delta_sender.py`` is the other end.

The case is ``test_h02_a_transfer_that_breaks_off_shows_nothing_of_itself`` in
``protocol/test_deltas.py``, and ``test_h02_a_part_claims_nothing`` shows the
wrong result.  All cases: ``docs/internals/protocol/replication.md``.

Rules: R7, a pull is one atomic delta; R15, roles; R28, lost writes.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted.internet.defer import ensureDeferred
from twisted.logger import Logger

from twisted_kvs.core.causality import (
    Name,
)
from twisted_kvs.core.errors import BadPeerMessage, KVSError, PeerError
from twisted_kvs.core.gc.fence import LiveDots
from twisted_kvs.core.messages.peer import (
    Delta,
    NextPart,
    PartAnswer,
    PeerAnswer,
    Pull,
    PullAnswer,
    Refused,
)
from twisted_kvs.core.replica.outcomes import Stage
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Version
from twisted_kvs.replication.lost_writes import LostWrites
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.messaging.polls import Polls
from twisted_kvs.replication.old_disks import OldDisks
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer

from .delta_sender import EXPIRED

PART_TRIES = 3
"""How often one part of a delta is requested.  A lost message costs only
``gossip_progress_s``, so the sender still has the snapshot for a retry."""


@dataclass(eq=False, repr=False)
class DeltaReceiver:
    """Applies the deltas of peers; only one multi-part delta at a time."""

    _log = Logger()

    runtime: Runtime
    replica_set: ReplicaSet
    replica: Replica
    committer: Committer
    standing: OwnStanding
    messenger: Messenger
    polls: Polls
    lost_writes: LostWrites
    old_disks: OldDisks

    def __post_init__(self) -> None:
        self.receiving_from: Name | None = None
        """The sender of the multi-part delta that is being received, if any."""
        self.received = 0
        """How many versions of the latest multi-part delta are stored so far."""
        self.applied = 0
        """How many versions were applied from deltas."""

    @property
    def wants_parts(self) -> bool:
        """
        Whether to ask for a multi-part delta, for which the sender keeps a snapshot.
        """
        return self.receiving_from is None and not self.committer.pauses_deltas

    def may_take(self, peer: Name, delta: Delta) -> bool:
        """
        Record which writes a delta's sender has given up as lost (its cuts); return
        whether this node agrees, and so may apply the delta.
        """
        return self.lost_writes.learn(peer, delta.cuts)

    async def take(self, peer: Name, delta: Delta, asked_at: float | None) -> bool:
        """
        Apply a delta, after fetching its other parts if it has any.

        :param asked_at: when this node asked for the delta; None if it did not ask.
        :returns: whether it was applied and is durable; False if this node lacks writes
            that the delta's base assumes, disagrees about lost writes, must evict
            outdated values first, or is receiving another multi-part delta.
        :raises KVSError: if the peer stopped sending or the disk is full; nothing is
            applied then.
        """
        if not (self.may_take(peer, delta) and self.replica.holds_all):
            return False
        # Check before applying: if the delta has writes of a clone of this node, this
        # node's next write must not get the same identifier (dot) as one of them.
        self.lost_writes.notice_clash(peer, delta.claim)
        if self.replica_set.bypassed_by():
            return False
        if not (delta.session or delta.versions):
            return await self._take_one_part(peer, delta, asked_at)
        if delta.session and self.receiving_from is not None:
            return False
        with self.committer.storing_delta(delta.claim):
            take = self._take_parts if delta.session else self._take_one_part
            return await take(peer, delta, asked_at)

    async def _take_one_part(
        self, peer: Name, delta: Delta, asked_at: float | None
    ) -> bool:
        self.old_disks.before_merging(delta.versions)
        commit = self.replica.apply_delta(delta)
        if commit is None:
            return False
        self.applied += len(delta.versions)
        await self.committer.durable(commit)
        self.standing.delta_applied(peer, delta.standing, asked_at)
        return True

    async def _take_parts(
        self, peer: Name, delta: Delta, asked_at: float | None
    ) -> bool:
        replica, committer = self.replica, self.committer
        # Begin first: it raises for a bad delta, which must not count as under way.
        stage = replica.staging.begin(delta)
        self.receiving_from, self.received = peer, 0
        if not committer.falls_behind:
            # Do not log on a full disk, where the transfer restarts many times a
            # second.
            what = "missing writes and deletions" if delta.full else "missing writes"
            self._log.info(
                "receiving {what} from {peer}, in parts", what=what, peer=peer
            )
        is_finished = False
        try:
            while not await self._fetch(peer, delta, stage):
                delta = await self._resume(peer, stage)
            commit, is_finished = replica.finish_stage(stage), True
            if commit is None:
                return False
            self.applied += stage.versions
            await committer.durable(commit)
        finally:
            self.receiving_from = None
            if not is_finished:
                replica.staging.drop(stage)
            committer.kick()
        self._log.info(
            "received {versions} missing writes from {peer}",
            versions=stage.versions,
            peer=peer,
        )
        self.standing.delta_applied(peer, delta.standing, asked_at)
        return True

    async def _fetch(self, peer: Name, delta: Delta, stage: Stage) -> bool:
        """
        Fetch and store all parts of a delta; each is fetched while the previous part is
        being committed.

        :returns: False if the sender has closed its snapshot before the last part.
        """
        versions, live, has_more, index = delta.versions, None, bool(delta.session), 0
        listed = stage.fence.last_counters if stage.fence else {}
        while True:
            storing = ensureDeferred(self._store(stage, versions, live))
            index += 1
            answer = None
            if has_more:
                request = NextPart(session=delta.session, index=index, listed=listed)
                answer = await self._ask_for(peer, request)
            await storing
            self.received = stage.versions
            # A node that has become a proxy meanwhile would discard all parts.
            if answer is None or not self.replica.holds_all:
                return True
            if isinstance(answer, Refused) and answer.status == EXPIRED:
                return False
            if isinstance(answer, KVSError):
                raise answer
            if not isinstance(answer, PartAnswer):
                raise BadPeerMessage(
                    f"{peer} did not send the next part of a delta: {answer!r:.200}"
                )
            versions, live, has_more = answer.versions, answer.live, answer.more

    async def _store(
        self, stage: Stage, versions: list[Version], live: LiveDots | None
    ) -> None:
        """Store one part, in commits that do not hold up other writes for long."""
        size = 2 * self.runtime.settings.fold_versions
        for at in range(0, len(versions) or 1, size):
            dots = live if at + size >= len(versions) else None
            part = versions[at : at + size]
            self.old_disks.before_merging(part)
            commit = self.replica.staging.add(stage, part, dots)
            await self.committer.durable(commit)

    async def _resume(self, peer: Name, stage: Stage) -> Delta:
        """
        Resume a multi-part delta whose snapshot has expired: ask for the remaining
        versions, from a new snapshot of the sender.

        :raises PeerError: if the sender does not send them.
        """
        base, staged = self.replica.durable.vv, dict(stage.staged)
        answer = await self._ask_for(
            peer, Pull(header=self.messenger.header(), base=base, staged=staged)
        )
        if isinstance(answer, KVSError):
            raise answer
        if not isinstance(answer, PullAnswer) or answer.delta is None:
            raise PeerError(f"{peer} does not send the rest of a delta now")
        self.lost_writes.notice_clash(peer, answer.delta.claim)
        self.replica.staging.resume(stage, answer.delta)
        return answer.delta

    async def _ask_for(
        self, peer: Name, part: NextPart | Pull
    ) -> PeerAnswer | KVSError:
        """
        Request a part of a delta from a peer, and retry if no answer comes.

        :returns: the answer or the error.  The error is not raised, so that the caller
            can wait for its commit first.
        """
        settings = self.runtime.settings
        tries = 0
        while True:
            tries += 1
            try:
                return await self.polls.ask(
                    peer,
                    part,
                    connect_s=settings.gossip_connect_s,
                    total_s=settings.gossip_total_s,
                )
            except PeerError as error:
                if tries == PART_TRIES:
                    return error
