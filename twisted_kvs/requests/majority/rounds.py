"""
Collects the votes of most members, which the primary needs to serve a majority key.

``keys.py`` shows why a write needs votes before it runs, and every request afterwards.
``MajorityKeys`` calls ``Rounds.next`` for both.  One round serves all requests that
wait.  A successful round also gives the primary a lease: for 2 s no other primary can
get a majority.

A round first asks the replicas, which vote when they have the primary's writes of
majority keys.  If that gives no majority, it asks the other members as witnesses, which
only record that these writes exist (``voter.py``).  Witnesses come second because the
primary may die before it has sent its writes.  Their record would then stop the next
primary until the old one returns.

All cases: ``docs/internals/protocol/majority.md``.

Rule: R53, majority keys.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredList, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.sites import ANSWER_TRIPS
from twisted_kvs.core.causality import Name, VersionVector
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.peer import AskVote, Hello, Vote
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.lost_writes import LostWrites
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer

from .voter import LEASE_S, Voter

RECENT_S = 0.1
"""A write may begin at most this long after a successful round.  A later write might
fall into a new partition.  It would stay unacknowledged, and appear when the partition
heals."""
LACKS_WRITES = (
    "the primary lacks writes that an earlier one may have acknowledged; start that "
    "node, or remove it if it is lost for good"
)
NO_VOTES = "too few members have confirmed the primary"


@dataclass(eq=False, slots=True)
class Decision:
    """Tracks a request from before it runs until a majority has confirmed it."""

    base: VersionVector
    """The durable version vector before the request ran; it sees at least these
    writes."""
    writes: bool


@dataclass(eq=False, slots=True)
class _Poll:
    """One phase of a round: the same request for votes, sent to several members."""

    asked: AskVote
    granted: set[Name]
    awaited: set[Name]
    ended: Deferred[None] = field(default_factory=Deferred)
    lacks_writes: bool = False


@dataclass(eq=False, repr=False)
class Rounds:
    """Runs one round at a time, for all requests that wait."""

    _log = Logger()

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    replica: Replica
    committer: Committer
    primary_order: PrimaryOrder
    messenger: Messenger
    lost_writes: LostWrites
    voter: Voter

    def __post_init__(self) -> None:
        self.open: dict[Decision, None] = {}
        """The decisions that can still be confirmed, the oldest first."""
        self.failure: str | None = None
        """Why the last round has failed; None if it has succeeded."""
        self._waiting: list[Deferred[bool]] = []
        self._is_running = False
        self._term, self._began, self._ended = -1, 0.0, 0.0
        """The term, start and end of the last round that gave this primary a
        majority."""
        self._polls: dict[Name, _Poll] = {}
        """The newest poll for each member that is being asked."""
        self._not_awaited: set[Name] = set()
        """The replicas whose last vote was missing; no round waits for them."""

    @property
    def has_lease(self) -> bool:
        """Whether no other primary can have a majority yet."""
        return self.primary_order.is_primary and self.is_lease_valid

    @property
    def is_lease_valid(self) -> bool:
        """
        Whether the lease of the last successful round still holds in the present term.
        It does not check whether this node must step down as the primary.
        """
        is_same = self.primary_order.term == self._term
        return is_same and self.runtime.now() < self._began + LEASE_S

    @property
    def is_recent(self) -> bool:
        """Whether a write may begin without a further round."""
        recent_s = RECENT_S + self.members.longest_delay_s()
        return self.has_lease and self.runtime.now() < self._ended + recent_s

    def has_unconfirmed(self) -> bool:
        """Whether the next primary should wait for the replies to some writes."""
        is_late = self.runtime.now() >= self._began + LEASE_S
        return not is_late and any(one.writes for one in self.open)

    def reached(self) -> list[Name]:
        """List the members that this node can ask, itself included."""
        members, alive = self.members, self.members.alive()
        order = members.view.order or (members.me,)
        return [name for name in order if name in alive and members.reaches(name)]

    def is_majority(self, names: Collection[Name]) -> bool:
        """
        Return whether these are more than half of the members, or exactly half
        including the first member of the view.
        """
        order = self.members.view.order or (self.members.me,)
        votes = 2 * sum(name in names for name in order) + (order[0] in names)
        return votes > len(order)

    @contextmanager
    def deciding(self, *, writes: bool) -> Iterator[Decision]:
        """Track a request; rounds fail if it has missed writes of another primary."""
        decision = Decision(self.replica.durable.vv, writes)
        self.open[decision] = None
        try:
            yield decision
        finally:
            self.open.pop(decision, None)

    def next(self, until: float | None = None) -> Deferred[bool]:
        """Return whether a round that begins from now on gets a majority in time."""
        self._waiting.append(granted := Deferred[bool]())
        if until is not None:
            left_s = max(until - self.runtime.now(), 0)
            granted.addTimeout(left_s, self.runtime.clock, lambda *_: False)
        if not self._is_running:
            self._is_running = True
            ensureDeferred(self._run())
        return granted

    async def _run(self) -> None:
        while self._waiting:
            # The other requests of the same commit join this round.
            await deferLater(self.runtime.clock, 0)
            waiting, self._waiting = self._waiting, []
            try:
                self.failure = await self._round()
            except Exception:
                self._log.failure("internal error while asking for votes")
                self.failure = NO_VOTES
            for granted in waiting:
                if not granted.called:
                    granted.callback(self.failure is None)
        self._is_running = False

    async def _round(self) -> str | None:
        """Ask the members for their votes; return None, or why the round has failed."""
        order, durable = self.primary_order, self.replica.durable
        reached, began = self.reached(), self.runtime.now()
        term = order.term if order.is_primary else None
        if not self.is_majority(reached):
            return NO_VOTES
        request = AskVote(
            header=self.messenger.header(),
            base=next(iter(self.open)).base if self.open else durable.vv,
            upto=self._needed(),
            vector=durable.clock,
        )
        replicas = [name for name in reached if name in self.members.replicas()]
        polls = [
            _Poll(request, voters := set[Name](), set(replicas) - self._not_awaited)
        ]
        await self._poll(polls[0], replicas)
        if not self.is_majority(voters):
            others = await self._witnesses([n for n in reached if n not in voters])
            polls.append(_Poll(replace(request, witness=True), voters, set(others)))
            await self._poll(polls[1], others)
        if self.is_majority(voters):
            if term is not None:
                self._term, self._began, self._ended = term, began, self.runtime.now()
            return None
        if not any(poll.lacks_writes for poll in polls):
            return NO_VOTES
        self.open.clear()
        return LACKS_WRITES

    async def _witnesses(self, names: list[Name]) -> list[Name]:
        """
        Return the members that may be asked to record writes: those whose answers reach
        this node.  Any other member would record writes that it cannot fetch, and then
        vote for no other primary.
        """
        peer, replicas = self.members.peer, self.members.replicas()
        if any(peer(name).failed_since is not None for name in names):
            # Probe the proxies first: this node may be the one that receives nothing.
            hello = Hello(self.messenger.header())
            others = [name for name in names if name not in replicas]
            await DeferredList(
                [ensureDeferred(self._send(n, hello)) for n in others],
                consumeErrors=True,
            )
        return [name for name in names if peer(name).failed_since is None]

    def _needed(self) -> VersionVector:
        """Return the writes that the next primary must have."""
        replica_set, rules = self.replica_set, self.runtime.key_rules
        writes, stored = self.replica.majority_writes, self.committer.stored
        heard = [one for one in map(replica_set.of, self.members.peers) if one.wall_us]
        # Require all writes if a member has other patterns: it may send requests for
        # any key.
        all_agree = all(
            rules.agrees_with(one.patterns_mark, one.rules_mark, one.found_prefixes)
            for one in heard
        )
        if writes is None or not (rules.has_majority_keys and all_agree):
            return stored.vv
        return writes.visible(stored)

    async def _poll(self, poll: _Poll, names: list[Name]) -> None:
        if poll.awaited:
            for name in names:
                is_asked, self._polls[name] = name in self._polls, poll
                if not is_asked:
                    ensureDeferred(self._keep_asking(name))
            await poll.ended
        else:
            self._not_awaited.clear()

    async def _keep_asking(self, name: Name) -> None:
        """Send a member one poll at a time, or fast rounds would swamp a far member."""
        sent = None
        try:
            while (poll := self._polls[name]) is not sent and not poll.ended.called:
                await self._ask(name, sent := poll)
        finally:
            del self._polls[name]

    async def _ask(self, name: Name, poll: _Poll) -> None:
        vote: object = None
        with suppress(KVSError):
            vote = await self._send(name, poll.asked)
        is_granted = isinstance(vote, Vote) and vote.granted
        if is_granted:
            poll.granted.add(name)
        elif isinstance(vote, Vote) and vote.vector:
            poll.lacks_writes = True
            self.lost_writes.note_unmet_read(vote.vector)
        if not poll.asked.witness:
            (self._not_awaited.discard if is_granted else self._not_awaited.add)(name)
        poll.awaited.discard(name)
        is_decided = not poll.awaited or self.is_majority(poll.granted)
        if is_decided and not poll.ended.called:
            poll.ended.callback(None)

    async def _send(self, name: Name, asked: AskVote | Hello) -> object:
        runtime, settings = self.runtime, self.runtime.settings
        if name == runtime.me and isinstance(asked, AskVote):
            return await self.voter.answer(name, runtime.boot_id, asked)
        limit_s = settings.request_s + ANSWER_TRIPS * self.members.sites.delay_s(name)
        return await self.messenger.ask(
            name, asked, connect_s=settings.gossip_connect_s, total_s=limit_s
        )
