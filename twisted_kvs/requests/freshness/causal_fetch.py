"""
Lets a client read its own writes at a replica that has missed them.

Node 2 is cut off for a moment, and misses a write::

    PUT k = v at node 0    the answer's causal payload says "write 1 of node 0"
    the partition heals
    GET k at node 2        with that payload; the store of node 2 has no k

Node 2 would answer that the key does not exist.  Gossip would bring the write, but it
asks a random peer twice a second, and the request has less than one second.  So node 2
pulls at once from node 0, which has made the write, and then answers "v".  If that has
not helped within 0.1 s, it asks all other replicas in parallel.  Requests share pulls.

The node cannot simply wait until it has the write: node 0 may have died with the only
copy.  So a read waits for 0.5 s at most, and its answer is then marked as stale.  The
client's payload still names the write, so each further read would wait again.  The node
therefore remembers for 1.5 s (``lost_dots_s``) that no peer had the write, and answers
such reads at once, as stale.

``MissingWrites.fetch`` calls ``for_read`` if a read's payload names a missing write; so
do the change feed and ``Voter``.  ``Prerequisites`` calls ``for_write`` before a PUT.
Neither method reports a failure: the caller looks at the store again.

The examples are ``test_a_read_fetches_what_its_payload_names`` in
``replication/test_cluster.py``, and
``test_h12_lost_writes_flag_answers_and_cost_one_wait`` in
``protocol/test_reads.py``.  All cases: ``docs/internals/protocol/requests.md``.

Rules: R3, write; R14, read; R20, retired actors; R39, sites.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import filterfalse

from attrs import define
from twisted.internet.defer import Deferred, ensureDeferred

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import (
    Actor,
    Name,
    VersionVector,
    actor_name,
    missing_actors,
)
from twisted_kvs.core.errors import DiskFull
from twisted_kvs.core.gc.retired_actors import has_marker
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.metrics import Metric, counter
from twisted_kvs.replication.catch_up.pulls import Pulls
from twisted_kvs.replication.gossip.running import Exchanges
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer

LOST_ACTORS_MAX = 4096
POLL_S = 0.005
"""How often a request that waits for the writes of a distant node checks whether their
push has arrived, which usually takes less time than a pull."""


@define(eq=False, repr=False, slots=False)
class CausalFetch:
    """
    Pulls the missing writes that a request's causal payload names.

    A read needs them for its answer.  A PUT needs them only to choose between 201
    (created) and 200 (replaced).  An actor is a process that writes, and a dot is the
    id of one write: its actor and a counter.
    """

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    replica: Replica
    committer: Committer
    pulls: Pulls
    _exchanges: Exchanges

    def __attrs_post_init__(self) -> None:
        self._lost: dict[Actor, tuple[int, float]] = {}
        """A negative cache of missing writes.  For each actor: the counter that a
        request has waited for in vain, and until when requests do not wait for that
        write or later ones."""
        self.fetches = 0
        """How many requests had to wait for missing writes."""

    async def for_read(self, key: str, vector: VersionVector, deadline: float) -> None:
        """
        Wait until this node has, on disk, the writes of ``vector`` that a read of
        ``key`` must see, or time is up.  With ``SEVERAL_KEYS`` it must see them all.
        """
        settings = self.runtime.settings
        left_s = deadline - settings.answer_reserve_s - self.runtime.now()
        delay_s = self.members.longest_delay_s()
        max_s = min(settings.causal_read_s + delay_s, left_s)
        # Allow two round trips: a pull may have to wait for an earlier pull.
        has_ample_time = max_s >= settings.causal_read_spread_s + 2 * delay_s

        def missing() -> VersionVector:
            return self.replica.lacks(key, self._expanded(vector))

        if max_s > 0:
            await self._wait(
                _Fetch(self, missing, max_s, timeout_means_lost=has_ample_time)
            )

    async def for_write(self, key: str, vector: VersionVector, deadline: float) -> None:
        """
        Wait briefly for the writes of ``vector`` that this node lacks, to learn whether
        a PUT creates ``key`` or replaces its value.
        """
        settings, replica = self.runtime.settings, self.replica
        left_s = deadline - settings.answer_reserve_s - self.runtime.now()

        def missing() -> VersionVector:
            vv = self._expanded(vector)
            return replica.lacks(key, vv) if replica.applied_lacks(key, vv) else {}

        if left_s > 0:
            max_s = min(settings.put_wait_s + self.members.longest_delay_s(), left_s)
            await self._wait(_Fetch(self, missing, max_s, timeout_means_lost=False))

    async def _wait(self, fetch: _Fetch) -> None:
        self.fetches += 1
        try:
            await fetch.run()
        finally:
            fetch.stop()

    def _expanded(self, vector: VersionVector) -> VersionVector:
        return self.replica.durable.retired.unpack(vector)

    def ask(self, peer: Name, missing: VersionVector) -> Deferred[bool]:
        """
        Ask a peer for the missing writes.

        A payload may abbreviate a set of retired actors, which write no more, by a
        marker.  If this node does not know the marker, it first gossips with the peer,
        because a pull does not say which actors are retired.

        :returns: fires with True if asking this peer again is useless for now, and with
            False if the peer or this node was only busy.
        """
        if has_marker(missing):
            return ensureDeferred(self._learn_markers(peer))
        return self.pulls.pull(peer, connect_s=self.runtime.settings.connect_s)

    async def _learn_markers(self, peer: Name) -> bool:
        await self._exchanges.start(peer)
        with suppress(DiskFull):
            await self.committer.durable(self.replica.last_commit)
        return await self.ask(peer, {})

    def obtainable(self, missing: VersionVector) -> VersionVector:
        """
        Return the missing writes that are worth waiting for: leave out the writes that
        no node could send a moment ago.

        Later dots of the same actor are left out, too: the version vector can cover
        them only after the lost dot.  A dot that has arrived since is no longer lost.
        """
        now, vv = self.runtime.now(), self.replica.durable.vv
        obtainable_vv = {}
        for actor, last in missing.items():
            lost_from, until = self._lost.get(actor, (0, 0.0))
            if until < now or last < lost_from or vv.get(actor, 0) >= lost_from:
                obtainable_vv[actor] = last
        return obtainable_vv

    def remember_lost(self, missing: VersionVector) -> None:
        """
        Remember that no node could send these writes, so that requests do not wait for
        them during ``lost_dots_s``.
        """
        if len(self._lost) + len(missing) > LOST_ACTORS_MAX:
            self._lost.clear()
        until = self.runtime.now() + self.runtime.settings.lost_dots_s
        for actor, last in missing.items():
            self._lost[actor] = (last, until)

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_causal_fetches",
            "Requests that waited for writes that their client had seen and this node "
            "had not received.",
            self.fetches,
        )


@define(eq=False, repr=False, slots=False)
class _Fetch:
    """
    One request's wait for the writes that its causal payload names.

    It pulls until nothing is missing, all nodes have been asked, or time is up.

    :param missing: returns the dots that are still missing.
    :param timeout_means_lost: whether writes that do not come in time count as lost.
    """

    _owner: CausalFetch
    _missing: Callable[[], VersionVector]
    _limit_s: float
    _timeout_means_lost: bool

    def __attrs_post_init__(self) -> None:
        self._runtime = self._owner.runtime
        self._members = self._owner.members
        self._replica_set = self._owner.replica_set
        self._replica, self._committer = self._owner.replica, self._owner.committer
        self._done: Deferred[None] = Deferred()
        self._asked: set[Name] = set()
        self._distant: list[Name] = []
        """The distant nodes that made missing writes.  They are asked last, because a
        near replica has probably shown the writes to the client."""
        self._pending_count = 0
        """How many pulls and pauses before a retry are under way."""
        self._busy: set[Name] = set()
        """Peers that may still have the missing writes: the pull failed because they or
        this node were busy with a large delta."""
        self._has_asked_all = False
        """Whether all live replicas have been asked for the missing writes."""
        later = self._runtime.clock.callLater
        spread_s = min(self._runtime.settings.causal_read_spread_s, self._limit_s)
        self._timers = [later(self._limit_s, self._time_is_up)]
        self._timers.append(later(spread_s, self._ask_all))

    async def run(self) -> None:
        """
        Pull the missing writes and wait for them; return at once if no node has them.
        """
        missing = self._owner.obtainable(self._missing())
        if not missing:
            return
        commit_ended = self._committer.durable(self._replica.last_commit)
        commit_ended.addBoth(lambda _: self._check())
        if self._done.called:
            return
        origins = {actor_name(actor) for actor in missing_actors(missing, {})}
        alive = self._members.alive().union(filter(self._is_leaving, origins))
        is_distant = self._members.sites.is_distant
        self._distant = sorted(filter(is_distant, origins & alive))
        if self._distant:
            # Also ask demoted replicas, which go on pulling for a while.
            peers = self._members.peers
            origins |= {name for name in peers if self._replica_set.of(name).holds_all}
            origins = set(filterfalse(is_distant, origins))
            self._await_push()
        for name in sorted(origins & alive):
            self._ask(name)
        if not (self._pending_count or self._replica.is_committing(missing)):
            self._ask_all()
        await self._done

    def _await_push(self) -> None:
        self._check()
        if not self._done.called:
            self._timers.append(self._runtime.clock.callLater(POLL_S, self._await_push))

    def stop(self) -> None:
        for timer in self._timers:
            if timer.active():
                timer.cancel()
        self._finish()

    def _is_leaving(self, name: Name) -> bool:
        """
        Whether a node was just removed and still answers: it may have the only copy of
        the last writes that it has acknowledged.
        """
        return name in self._members.leaving() and self._members.heard_lately(name)

    def _ask(self, name: Name) -> None:
        may_ask = name in self._members.peers or self._is_leaving(name)
        if name in self._asked or not may_ask:
            return
        self._asked.add(name)
        if self._members.skipped(name):
            return
        self._pending_count += 1
        self._owner.ask(name, self._missing()).addCallback(self._answered, name)

    def _ask_all(self) -> None:
        if self._done.called or self._has_asked_all:
            return
        self._has_asked_all = True
        for name in (*self._distant, *self._members.replicas()):
            self._ask(name)
        if not self._pending_count:
            self._give_up()

    def _answered(self, is_final: bool, name: Name) -> None:
        self._pending_count -= 1
        self._check()
        if self._done.called:
            return
        if is_final:
            self._busy.discard(name)
        else:
            self._busy.add(name)
            if not self._committer.falls_behind:
                self._retry_later(name)
        self._continue()

    def _retry_later(self, name: Name) -> None:

        def ask() -> None:
            self._pending_count -= 1
            self._asked.discard(name)
            self._ask(name)
            self._continue()

        self._pending_count += 1
        wait_s = self._runtime.settings.busy_wait_s
        self._timers.append(self._runtime.clock.callLater(wait_s, ask))

    def _continue(self) -> None:
        if self._done.called or self._pending_count:
            return
        if self._has_asked_all:
            self._give_up()
        else:
            self._ask_all()

    def _check(self) -> None:
        if not self._owner.obtainable(self._missing()):
            self._finish()

    def _give_up(self) -> None:
        """
        End the wait, since no peer has sent the writes.  They count as lost, unless a
        peer was only busy.
        """
        if not (self._busy or self._done.called):
            self._owner.remember_lost(self._missing())
        self._finish()

    def _time_is_up(self) -> None:
        """
        End the wait for missing writes at its timeout.  They do not count as lost while
        a large delta is arriving, which may bring them.
        """
        if self._timeout_means_lost and not self._owner.pulls.receiving:
            self._give_up()
        self._finish()

    def _finish(self) -> None:
        if not self._done.called:
            self._done.callback(None)
