"""
Keeps a new or restarted replica from answering as if it had all the data.

A node is a replica as soon as it is among the first K live members, but its data
follows later.  Take three replicas::

    PUT k0 old    all three store it
    node 2 restarts with an empty disk
    GET k0        at node 2: its own store would answer 404

So a replica has a standing, which says how far it has caught up:

* Lagging: it has just started or become a replica.  It asks all members for their
  writes, and forwards requests to a serving replica.  So the ``GET`` returns ``old``.
* Serving: it has caught up, normally by a complete delta (all writes that it lacks)
  from a serving replica.  Only a serving replica can be the primary.
* Provisional: it has found no serving replica.  It answers from its own store, and
  marks the answers as stale.  If node 2 is also cut off, the ``GET`` is a stale 404.

Waiting for a serving replica is not enough, because there may be none.  After a restart
of the whole cluster, one of the first K members serves once it has heard from another
of them and has the writes of all nodes that answer.  A replica that restarts with its
data, and reaches no other replica for ``resume_s``, resumes: it serves, so that its
side of a partition has a primary, but still marks its answers as stale.  A replica with
an empty disk does not resume on its own.

The module also decides when a replica that has become a proxy deletes its data: after
``demotion_s``, once every replica has that data.

``Node.beat`` calls ``update_role`` and ``advance_demotion`` in each round, and
``DeltaReceiver`` calls ``delta_applied``.  Requests consult ``serves`` and
``mark_if_stale``.

The cases are ``test_h15_an_empty_node_answers_with_the_clusters_data`` and
``test_h15_who_reaches_nobody_says_so`` in ``protocol/test_catching_up.py``.  All
cases: ``docs/internals/protocol/membership.md``.

Rules: R15, roles; R28, lost writes; R40, round trips; R55, early answers.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple, TypeVar

import msgspec
from attrs import define
from twisted.internet.defer import Deferred, DeferredQueue, succeed
from twisted.logger import Logger

from twisted_kvs.cluster.members import RESTART_S, Members
from twisted_kvs.cluster.view_changes import ViewChange
from twisted_kvs.core.causality import Name, VersionVector, actor_name, lacking, leq
from twisted_kvs.core.messages.peer import Standing
from twisted_kvs.core.messages.results import (
    Listed,
    Read,
    Rejected,
    Replied,
    VersionsResult,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.metrics import Metric, gauge
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.timer import Timer
from twisted_kvs.runtime.waiters import Waiters
from twisted_kvs.storage.committer import Committer

from .replica_set import ReplicaSet

_SERVING = Standing.SERVING  # Attributes of an enum are slow before Python 3.12.
_Shown = TypeVar("_Shown", Read, Listed, VersionsResult, Replied, Replied | Rejected)


class ExchangeRequest(NamedTuple):
    """A request to gossip with some members at once, ahead of the next round."""

    peers: Sequence[Name]
    ended: Deferred[None]
    """Fired by ``Exchanges`` when all requested gossip exchanges have ended."""


@define(eq=False, repr=False, slots=False)
class OwnStanding:
    """Decides the role of this node, replica or proxy, and its standing."""

    _log = Logger()

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _replica: Replica
    _committer: Committer

    def __attrs_post_init__(self) -> None:
        """Start as lagging.  The node asks no peer before ``start``."""
        self.level = Standing.LAGGING
        self.pulling = True
        """Whether this node pulls from peers; False once a demoted replica has stopped
        pulling."""
        self._exchange_requests: DeferredQueue[ExchangeRequest] = DeferredQueue()
        """Requests for immediate gossip exchanges; ``Exchanges`` takes and starts
        them."""
        self.was_replica: bool | None = None
        """Whether this node was a replica when its role was last decided, to notice a
        promotion or demotion; None before the first time."""
        self._alive: frozenset[Name] = frozenset()
        self._warning_due_at: dict[Name, float] = {}
        """When to log the warning about each member that is believed dead, if it is
        not logged yet."""
        self._demoted_at: float | None = None
        self._replicated_since: float | None = None
        """A proxy stores its own writes during a partition.  This is the time since
        which every replica has them all; None if a replica lacks one, or if the proxy
        stores no writes."""
        self._may_drop = False
        """Whether this proxy deletes all its data as soon as every replica is known to
        have it."""
        self._lagging_since = -math.inf
        """When this node last began to catch up.  A delta that it asked for earlier may
        lack writes that all replicas had by then."""
        self._served_since_promotion = self._serves_stale = False
        self._was_proxy = False
        """Whether this node has been a proxy since it last served.  The store records
        that, too, but a full disk may roll it back."""
        self._may_serve_first = False
        """Whether this replica has got a complete delta from another of the first K
        members (any member if K=1), which would know if a replica were serving.  Only
        then may this node be the first replica to serve, as after a restart of the
        whole cluster."""
        self._must_cover: dict[Name, VersionVector | None] = {}
        """The writes that this node must have before it is the first replica to serve.
        For each peer asked during catch-up: the first version vector that the peer
        reported after learning this node's view; None until then."""
        self._must_cover_since: dict[Name, float] = {}
        """When this node has heard each of these version vectors."""
        self._alone_commit = 0
        """The last commit when this node began to serve as the only member.  If this
        commit is rolled back, the other members may be back in the view, so this node
        must catch up again."""
        self._search_waiters: Waiters[None] | None = None
        """The requests that wait for the search for a serving replica; None if no
        search is running."""
        self._search_count = 0
        """How many searches were started; only the end of the last one counts."""
        self._search_timeout = Timer(self._runtime.clock)
        self._gossip_timer = Timer(self._runtime.clock)

    @property
    def serves(self) -> bool:
        """Whether this node is a serving replica."""
        # A proxy whose process was paused believes all other members dead, and counts
        # as a replica.  It must not serve until ``update_role`` has promoted it.
        return (
            self.level is _SERVING
            and bool(self.was_replica)
            and self._members.is_replica
        )

    @property
    def is_fresh(self) -> bool:
        """Whether this node's answers need not be marked as stale."""
        return self.serves and not self._serves_stale

    def mark_if_stale(self, result: _Shown) -> _Shown:
        """Return a result, marked as stale if this node has not caught up."""
        if self.is_fresh:
            return result
        return msgspec.structs.replace(result, fresh=False)

    def stand_ins(self) -> list[Name]:
        """
        List the replicas that should answer reads for this node, because it cannot
        store the writes of its peers and they can; usually none.
        """
        if not self._committer.falls_behind:
            return []
        replica_set = self._replica_set
        return [n for n in replica_set.serving_peers() if replica_set.of(n).keeps_up]

    @property
    def misses_writes(self) -> bool:
        """Whether this node cannot store writes that a peer has, or can still take."""
        if not self._committer.falls_behind:
            return False
        states = map(self._replica_set.of, self._members.peers)
        vv = self._replica.durable.vv
        return any(state.keeps_up or not leq(state.vv, vv) for state in states)

    def is_write_fresh(self, *, was_fresh: bool) -> bool:
        """
        Whether the answer to a write need not be marked as stale.  If this node has
        become a proxy since the write, its freshness at the time of the write counts.
        """
        return self.is_fresh if self._members.is_replica else was_fresh

    @property
    def reaches_newer_data(self) -> bool:
        """
        Whether this node has not caught up, and can reach a node that has data which it
        lacks.
        """
        if self.serves:
            return False
        members, replica_set = self._members, self._replica_set
        replicas = [
            name
            for name in members.replicas()
            if name != members.me and members.reaches(name)
        ]
        if not members.is_replica:
            return bool(replicas)
        if any(replica_set.of(name).standing is _SERVING for name in replicas):
            return True
        # Return False on a full disk: this node cannot catch up, and should still
        # answer reads from its own data.
        if self._committer.falls_behind and self._replica.durable.vv:
            return False
        return any(
            self._may_answer(name) and members.reaches(name)
            for name in self._nodes_ahead()
        )

    @property
    def _was_reordered(self) -> bool:
        return self._replica.membership.record.after_move

    @property
    def is_catching_up(self) -> bool:
        """Whether this node is a replica that has not caught up yet."""
        # A peer's timeout can promote this node before ``update_role`` runs.  Until
        # then, ``level`` is left over from the node's last time as a replica.
        return (
            self.level is not _SERVING
            and self.was_replica is not False
            and self._members.is_replica
        )

    def start(self) -> None:
        """Start as lagging, and look for a replica to catch up with."""
        members = self._members
        members.follow_view()
        # At the start all members are presumed alive; log nothing until one proves
        # dead.
        self._alive = members.alive()
        if members.is_replica:
            self._replica.set_holds_all(True)
        self.was_replica = None
        self.begin_catch_up()
        self.update_role()
        self._committer.kick()

    def update_role(self) -> None:
        """
        Promote this node to a replica or demote it to a proxy, according to the members
        believed alive.

        Called after every change of the view or of liveness, and in every round.
        A promoted node starts to pull at once.  A demoted one keeps its data for a
        while, see ``advance_demotion``.
        """
        members, replica = self._members, self._replica
        self._note_alive(members.alive())
        if self._warning_due_at:
            self._warn_of_dead()
        is_replica = members.is_replica and not members.removed
        if not is_replica:
            # Become lagging: a proxy gets no pushes, so no peer may catch up from it.
            self.level, self._serves_stale = Standing.LAGGING, False
            # Keep ``has_served`` while a replica is only presumed alive: just after a
            # start, a site's replica can mistake itself for a proxy.
            if not members.liveness.presumes_any(members.replicas()):
                replica.membership.set_has_served(False)
                self._was_proxy = True
        elif not replica.holds_all or self.was_replica is False:
            # Catch up again: a demoted node may still have its data, but lacks what was
            # written since.
            replica.set_holds_all(True)
            self._committer.kick()
            self.pulling = True
            self._lagging_since = self._runtime.now()
            if self._search_waiters is None:
                self.begin_catch_up()
        if is_replica != self.was_replica and not members.joining:
            role = "a replica" if is_replica else "a proxy"
            self._log.info("{me} is now {role}", me=members.me, role=role)
            self.was_replica = is_replica
            self._demoted_at = None if is_replica else self._runtime.now()
        self._settle_standing()

    def _note_alive(self, alive: frozenset[Name]) -> None:
        if alive is self._alive:
            return
        members = self._members.view.members
        for name in sorted((self._alive - alive) & members):
            self._members.believed_dead(name)
            self._warning_due_at[name] = self._runtime.now()
            if self._members.peer(name).is_stopping:
                # Give it time to return, as in a rolling update.
                self._warning_due_at[name] += RESTART_S
                self._log.info("{peer} has stopped", peer=name)
        for name in sorted((alive - self._alive) & members):
            self._log.info("{peer} is alive", peer=name)
        self._alive = alive

    def _warn_of_dead(self) -> None:
        members, now = self._members, self._runtime.now()
        for name, due_at in list(self._warning_due_at.items()):
            if name in self._alive or name not in members.peers or members.removed:
                del self._warning_due_at[name]
            elif due_at <= now:
                del self._warning_due_at[name]
                self._log.warn(
                    "{peer} is believed dead, last heard {seconds:.1f} s ago; check "
                    "its process and the network",
                    peer=name,
                    seconds=members.liveness.last_heard_s(name, now) or 0.0,
                )

    def _settle_standing(self) -> None:
        """Choose the standing of a replica that does not serve yet."""
        members = self._members
        self._serves_stale = self._serves_stale and not members.alone
        if members.joining or not self.is_catching_up:
            return
        is_behind = self._is_behind()
        if members.alone and not is_behind and self._search_waiters is None:
            replica = self._replica
            applied, durable = replica.membership.record, replica.membership.durable
            # Remember the commit only if the view is not durable yet: a rollback can
            # undo a view change, but not the writes of the log.
            is_stored = applied.entries == durable.entries
            self._alone_commit = 0 if is_stored else replica.last_commit
            self._serve("it is the only member")
        elif self._search_waiters is not None or self._replica_set.serving_peers():
            self.level = Standing.LAGGING
        elif is_behind or self._knows_serving_replica():
            self.level = Standing.PROVISIONAL
        elif self._may_serve_first:
            self._serve("no other replica serves, and none has newer data")
        elif self._may_resume():
            self._serve("it reaches no other replica, and goes on with its own data")
            self._serves_stale = True
        else:
            self.level = Standing.PROVISIONAL

    def _may_resume(self) -> bool:
        waited_s = self._runtime.now() - self._lagging_since
        has_served = self._replica.membership.record.has_served
        has_served = has_served and not self._was_proxy
        return has_served and waited_s >= self._runtime.settings.resume_s

    def _is_behind(self) -> bool:
        """
        Whether to wait for a node that may have writes which this replica lacks.  It
        waits only for nodes that may still answer; after the view was reordered, it
        waits for all members.
        """
        # After the view was reordered, wait for silent members, too: all were alive at
        # that time, and the former replica may be partitioned now.
        peers = self._members.peers if self._was_reordered else ()
        return any(
            name in peers or self._may_answer(name) for name in self._nodes_ahead()
        )

    def _may_answer(self, name: Name) -> bool:
        """
        Whether a node may still answer during this node's catch-up: it was heard from
        lately and accepts connections from this node, or it is believed alive and
        messages to it are not failing.
        """
        members, peer = self._members, self._members.peer(name)
        # Count a live peer that has not answered yet: a far node's first answer can
        # take longer than ``start_hold_s``.
        return (members.heard_lately(name) and not peer.undiallable) or (
            name in members.alive() and peer.failed_since is None
        )

    def _nodes_ahead(self) -> list[Name]:
        """
        List the nodes that were asked during catch-up and may have writes that this
        node lacks.
        """
        durable = self._replica.durable.vv
        return [
            name
            for name, vv in self._must_cover.items()
            if vv is None or not leq(vv, durable)
        ]

    def rolled_back(self, kept_commit: int) -> None:
        """
        Catch up again if this node counted as caught up only because of a view change
        that was rolled back.

        :param kept_commit: the last commit that the rollback has kept.
        """
        is_undone = self.level is Standing.SERVING and self._alone_commit > kept_commit
        if is_undone or self._members.joining:
            self._alone_commit = 0
            self.begin_catch_up()
            self.update_role()

    def _knows_serving_replica(self) -> bool:
        """
        Whether another live replica is serving and accepts connections from this node,
        even if the last message to it has failed.
        """
        return any(
            self._replica_set.of(name).standing is Standing.SERVING
            for name in self._members.replicas()
            if name != self._members.me and not self._members.peer(name).undiallable
        )

    def view_changed(self, change: ViewChange | None) -> None:
        """Adapt role and standing to a change of the view; None: there was none."""
        if change is None:
            return
        self._replica_set.forget_non_members()
        is_lagging = self._members.is_replica and not self.serves
        if is_lagging and change.moved and not self._members.removed:
            self._replica.membership.set_after_move(True)
        if change.joined:
            # Forget that this node has served: it did not have this cluster's data.
            self._replica.membership.set_has_served(False)
        self._committer.kick()
        if change.joined or (is_lagging and (change.removed or change.moved)):
            self.begin_catch_up()
        self.update_role()

    def delta_applied(
        self, peer: Name, standing: Standing, asked_at: float | None
    ) -> None:
        """
        Record that a complete delta from a peer is durable here.

        Only the answer to a request of this catch-up counts: any other message may be
        older than this node's start or promotion.  After such a message this node asks
        the peer, or resumes if it cannot connect to the peer.

        :param standing: the peer's standing when it made the delta.
        :param asked_at: when this node asked for the delta; None if it did not ask.
        """
        members = self._members
        if not (self.is_catching_up or self._serves_stale):
            return
        if peer in members.peers:
            ends_catch_up = standing is _SERVING and not self._may_predate_reorder(peer)
            # With K=1 only one node is among the first K, so accept any peer: every
            # member knows which node that is.
            others = members.first if members.k > 1 else members.peers
            knows_who_serves = members.me in members.first and peer in others
            if asked_at is None and members.peer(peer).undiallable:
                # Accept this delta, although it was not requested: no request can reach
                # the peer, and this node may have no data of its own.
                if ends_catch_up and not self.serves:
                    self._serve(f"it has the writes of {peer}, which it cannot ask")
                    self._serves_stale = True
            elif asked_at is None:
                # Ask only if it helps, or two lagging nodes would ask each other
                # forever.
                if ends_catch_up or (knows_who_serves and not self._may_serve_first):
                    self._gossip_soon()
            elif asked_at < self._lagging_since:
                # Ask again: the delta was requested before this catch-up began, and the
                # search for a serving replica has reused that exchange.
                self._gossip_soon()
            elif self.serves:
                self._serves_stale = not (ends_catch_up or knows_who_serves)
            elif ends_catch_up:
                self._serve(f"caught up with {peer}")
                return
            elif knows_who_serves:
                self._may_serve_first = True
        self._settle_standing()

    def _may_predate_reorder(self, peer: Name) -> bool:
        """
        Whether a peer's delta may lack writes that the former replicas accepted before
        an operator reordered the view.  Such a delta cannot end this node's catch-up.
        """
        if not self._was_reordered:
            return False
        vv = self._must_cover.get(peer)
        has_all = vv is not None and leq(vv, self._replica.durable.vv)
        # Distrust a former replica: it reports "serving" until it learns of the
        # reordering, and a pull does not inform it.
        return not (has_all and peer in self._members.replicas())

    def begin_catch_up(self) -> None:
        """
        Begin to catch up: set the standing to lagging, and look for a serving replica.

        Called after a start, a promotion, an addition to the view, a reordering of the
        view and a rollback.  All members are asked at once, and so are removed ones
        that may have the only copy of a write.
        """
        members = self._members
        self._lagging_since = self._runtime.now()
        self.level = Standing.LAGGING
        self._served_since_promotion = self._may_serve_first = False
        self._serves_stale = False
        nodes_to_ask = members.peers.union(members.leavers())
        self._must_cover = dict.fromkeys(nodes_to_ask)
        if not nodes_to_ask:
            return
        self._search_count += 1
        search = self._search_count
        if self._search_waiters is None:
            # A later search does not restart the timeout: requests would wait longer.
            self._search_waiters = Waiters()
            hold_s = self._runtime.settings.start_hold_s
            self._search_timeout.start(hold_s, self._end_search)

        def on_ended(_: None) -> None:
            if search == self._search_count:
                self._end_search()

        self._request_gossip(nodes_to_ask).addCallback(on_ended)

    def _request_gossip(self, peers: frozenset[Name]) -> Deferred[None]:
        ended: Deferred[None] = Deferred()
        self._exchange_requests.put(ExchangeRequest(sorted(peers), ended))
        return ended

    def next_exchange_request(self) -> Deferred[ExchangeRequest]:
        """Wait until this node wants to gossip ahead of the next round."""
        return self._exchange_requests.get()

    @property
    def is_searching(self) -> bool:
        """Whether this node is searching for a serving replica."""
        return self._search_waiters is not None

    def wait_for_search(self) -> Deferred[None]:
        """
        Wait until the search for a serving replica is over: one is found, all nodes
        have answered, or ``start_hold_s`` has passed.
        """
        if self._search_waiters is None:
            return succeed(None)
        return self._search_waiters.wait()

    def peer_restarted(self, peer: Name) -> None:
        """Stop waiting for the data of a restarted peer, which may have lost it."""
        self._must_cover.pop(peer, None)

    def end_search_if_found(self) -> None:
        """
        End the search for a serving replica if a peer has just said that it is one.
        """
        if self._search_waiters is not None and self._replica_set.serving_peers():
            self._end_search()

    def stop(self) -> None:
        self._search_timeout.cancel()
        self._gossip_timer.cancel()

    def _end_search(self) -> None:
        if self._search_waiters is None:
            return
        self._search_timeout.cancel()
        waiters, self._search_waiters = self._search_waiters, None
        self._settle_standing()
        waiters.wake(None)

    def _serve(self, why: str) -> None:
        self.level = Standing.SERVING
        self._served_since_promotion, self._serves_stale = True, False
        self._was_proxy = False
        membership = self._replica.membership
        membership.set_after_move(False)
        membership.set_has_served(True)
        self._committer.kick()
        self._log.info("{me} is now serving: {why}", me=self._members.me, why=why)
        self._gossip_soon()

    def _gossip_soon(self) -> None:
        """Gossip with all members in the next turn, when this exchange has ended."""
        self._gossip_timer.start(0, self.gossip_with_all)

    def gossip_with_all(self) -> None:
        """
        Gossip with every member at once, as when this node has begun to serve, or has
        given up lost writes.

        Peers must learn of either change before the next round: proxies prefer serving
        replicas, and no node accepts versions from a peer that disagrees about which
        writes are lost.
        """
        self._request_gossip(self._members.peers)

    def advance_demotion(self) -> None:
        """
        Advance the demotion of this node from replica to proxy; call in every round of
        gossip.

        A demoted replica goes on pulling for ``demotion_s``.  Then it deletes its data
        as soon as every replica has it, see ``heard_vv``.
        """
        self._may_drop = False
        self.pulling = self._check_demotion()

    def _check_demotion(self) -> bool:
        """Decide whether data may be dropped; return whether to keep pulling."""
        members, replica = self._members, self._replica
        if members.is_replica or members.removed:
            return True
        if not replica.holds_all:
            self._may_drop = self._was_long_replicated()
            return True
        is_all_own = all(actor_name(a) == members.me for a in replica.applied.vv)
        if not self._served_since_promotion and is_all_own:
            replica.set_holds_all(False)
            self._committer.kick()
            return False
        now = self._runtime.now()
        since = now if self._demoted_at is None else self._demoted_at
        self._may_drop = now - since >= self._runtime.settings.demotion_s
        return not self._may_drop

    def _was_long_replicated(self) -> bool:
        """
        Whether all replicas have had this proxy's own writes for ``demotion_s``, so
        that it may delete them.

        Waiting avoids needless actors: a node takes a new actor each time it deletes
        its data, and a node that was partitioned once is often partitioned again soon.
        """
        now = self._runtime.now()
        if not self._replica.applied.vv or not self._replicas_have_all():
            self._replicated_since = None
        elif self._replicated_since is None:
            self._replicated_since = now
        since = self._replicated_since
        return since is not None and now - since >= self._runtime.settings.demotion_s

    def _replicas_have_all(self) -> bool:
        vv, replicas = self._replica.applied.vv, self._members.replicas()
        return bool(replicas) and all(
            leq(vv, self._replica_set.of(r).vv) for r in replicas
        )

    def heard_dropped(self, peer: Name, dropped: VersionVector) -> None:
        """
        Stop waiting, during catch-up, for writes that a peer has deleted from its store
        because all replicas had them.

        If those replicas have lost the writes since, no node could send them, and the
        catch-up would never end.
        """
        vv = self._must_cover.get(peer)
        if vv and dropped:
            self._must_cover[peer] = lacking(vv, dropped)

    def heard_equal(self, peer: Name, vv: VersionVector, asked_at: float) -> None:
        """
        Stop waiting for more writes of a peer whose digest equals that of this node.

        Such a peer sends no vectors, and so does not name the writes that it has
        dropped.  Only a later answer counts: an earlier one may predate these writes.
        """
        if self._must_cover.get(peer) and self._must_cover_since[peer] < asked_at:
            self._must_cover[peer] = vv

    def heard_vv(self, peer: Name) -> None:
        """
        Use the version vector that a peer has just reported, for this node's catch-up
        or demotion.

        A demoted node deletes its data here, once every replica has it.  It does so
        only in the reactor turn in which a replica reports having all the data: an
        older report may be about a disk that the replica has lost since, and this node
        may have the last copy.
        """
        replica_set, members = self._replica_set, self._members
        if self._must_cover.get(peer) is None and members.knows_view(peer):
            self._must_cover[peer] = replica_set.of(peer).vv
            self._must_cover_since[peer] = self._runtime.now()
        if not self._may_drop or peer not in members.replicas():
            return
        if self._replicas_have_all() and self._replica.idle:
            self._log.info(
                "{me} is a proxy and deletes its data, which every replica has",
                me=members.me,
            )
            self._may_drop = False
            self._replica.forget_all(self._runtime.rng)
            replica_set.forget_reports()
            self._committer.kick()

    def metrics(self) -> Iterator[Metric]:
        yield gauge(
            "kvs_standing",
            "1 for the current standing of this node, 0 for the others: lagging "
            "(catching up, forwards requests), provisional (answers may be stale) or "
            "serving.",
            {one.name.lower(): one is self.level for one in Standing},
            "standing",
        )
