"""
Answers requests to change the cluster's membership: operators send ``update_view``, and
new nodes ask to join.

Rules: R16, view; R37, nodes that join by themselves.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from twisted.internet.defer import TimeoutError as DeferredTimeoutError
from twisted.internet.defer import ensureDeferred, gatherResults

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.view_changes import ViewChange, ViewChanges
from twisted_kvs.core.causality import Name
from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.errors import (
    BadPeerMessage,
    BadRequest,
    NotServing,
    Overloaded,
    PeerError,
    Removed,
)
from twisted_kvs.core.messages.peer import (
    AnnounceView,
    Hello,
    HelloAnswer,
    Join,
    JoinAnswer,
    PeerAnswer,
    PeerRequest,
    Refused,
    ViewAnswer,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.failover.last_copy import LastCopy
from twisted_kvs.replication.messaging.answerers import Answerers, Asker
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer


class ViewResult(NamedTuple):
    """The result of a membership change (``update_view``)."""

    number: int
    """The number (``node_id``) of the node that was added, moved or removed."""
    alive: int
    """How many members are alive after the view change: those that answered the probe,
    and this node."""


@dataclass(eq=False, repr=False)
class ViewRequests:
    """
    Adds and removes members of the cluster, and moves them within the view's order.
    """

    runtime: Runtime
    members: Members
    replica: Replica
    committer: Committer
    standing: OwnStanding
    """This node's role, and whether it has caught up."""
    view_changes: ViewChanges
    messenger: Messenger
    last_copy: LastCopy

    async def update(self, kind: str, name: Name, *, force: bool = False) -> ViewResult:
        """
        Add, remove or move a member: probe all members, change the view, and send it to
        them.

        If the view already is as wanted, the answer is the same as after a change.

        :param kind: "add", "remove", or "last" to move it to the end of the order.
            "check" changes nothing, and fails if the node has keys of its own.
        :param force: whether a removal does not wait until the node's data is copied.
        :raises Unanswered: if a removed node may still have the last copy of a write.
        :raises BadRequest: if the change is impossible for this member; nothing is
            changed.
        :raises NotServing: if this node has not joined yet: the change would found a
            new cluster.  Moving a member is also refused while a member is silent or
            has another view.
        """
        members = self.members
        members.check_joined()
        deadline = self.runtime.now() + self.runtime.settings.request_s
        if kind == "check":
            return await self._check_empty(name, deadline)
        is_adding = kind == "add" and name not in members.view.members
        if is_adding and name == members.me and not members.view.entries:
            return ViewResult(0, 1)
        if kind == "remove":
            self.view_changes.check_removable(name)
        probed, view_at_probe = set(members.peers), members.view
        keeps_data = kind == "remove" and not force
        if is_adding and name != members.me:
            probed.add(name)
        answers = await self._probe(sorted(probed), deadline)
        responders = {n for n, a in answers.items() if isinstance(a, HelloAnswer)}
        # A far member does not count as dead: the time of a probe may not suffice for a
        # new connection to it.
        dead = sorted(n for n in probed - responders if not members.sites.is_far(n))
        self._mark_dead(dead)
        if keeps_data and name == members.me:
            self._check_heirs(dead)
        if kind == "add" and members.removed:
            # A removed node is not told of later changes, such as the removal of name.
            for view in _views(answers, view_at_probe).values():
                self.standing.view_changed(self.view_changes.adopt(view, None))
        change = None
        if kind == "add" and name not in members.view.members:
            change = self.view_changes.add(name, self._view_of(name, answers))
        elif kind == "remove":
            change = self.view_changes.remove(name)
        elif kind == "last":
            change = self.view_changes.put_last(name, _views(answers, view_at_probe))
        self.standing.view_changed(change)
        self.standing.update_role()
        await self._wait_durable(change, deadline)
        await self._send_view(sorted(responders), dead, deadline)
        if keeps_data:
            has_answered = name in responders or name == members.me
            # A former member is not probed, but a repeated removal must wait, too.
            is_heard = name not in probed and members.heard_lately(name)
            await self.last_copy.wait_for_removed(
                name, has_answered=has_answered or is_heard
            )
        # Read again: another node may have changed the view meanwhile.
        view = members.view
        alive = (responders | {members.me}) & (view.members or {members.me})
        return ViewResult(view.numbers.get(name, 0), len(alive))

    def _check_heirs(self, dead: list[Name]) -> None:
        """Refuse the removal of this node if no other member can take its data."""
        members = self.members
        if self.replica.applied.vv and members.peers.issubset(dead):
            raise BadRequest(
                f"{members.me} is the last member that answers, and its data would "
                "leave with it; start another member, or give the data up with "
                "force=true (kvs remove --force)"
            )

    async def _check_empty(self, name: Name, deadline: float) -> ViewResult:
        """
        Check that adding a node would merge no keys that it has written alone.

        :raises BadRequest: if it would, or if the node does not answer.
        """
        members = self.members
        if name != members.me and name not in members.view.members:
            own_vv = self.replica.durable.vv
            answers = await self._probe([name], deadline)
            view, answer = self._view_of(name, answers), answers[name]
            assert isinstance(answer, HelloAnswer)
            vv = own_vv if answer.vectors is None else answer.vectors.vv
            # A node with a view is a former member, or is refused when it is added.
            if vv and not view:
                raise BadRequest(
                    f"{name} has run alone, and its writes could replace or delete "
                    "keys of the cluster; merge them with kvs add --merge, or start it "
                    "with an empty data directory"
                )
        return ViewResult(members.view.numbers.get(name, 0), len(members.alive()))

    def register(self, answerers: Answerers) -> None:
        """Answer ``Join`` and ``AnnounceView``."""
        answerers.add_operation(Join, self._answer_join)
        answerers.add(AnnounceView, self._answer_announced)

    async def _answer_join(self, asker: Asker, join: Join) -> JoinAnswer:
        await self.admit(asker.name)
        return JoinAnswer(self.messenger.header())

    async def _answer_announced(
        self, asker: Asker, message: AnnounceView
    ) -> ViewAnswer:
        self.apply_announced(asker.name, message)
        await self.committer.durable(self.replica.last_commit)
        return ViewAnswer(self.messenger.header())

    async def admit(self, name: Name) -> None:
        """
        Add a node at its own request, and send the view to it and the members.

        Only the new node is probed, not the members.  A joining node repeats its
        request every second, which must not change which members are believed alive.

        :raises KVSError: with the reason if the node is not added.
        """
        members = self.members
        deadline = self.runtime.now() + self.runtime.settings.request_s
        answers = await self._probe([name], deadline)
        # Check after the probe, during which either node may have been removed.
        self._check_admissible(name)
        change = self.view_changes.add(name, self._view_of(name, answers))
        self.standing.view_changed(change)
        await self._wait_durable(change, deadline)
        await self._send_view(sorted(members.peers & members.alive()), [], deadline)

    def _check_admissible(self, name: Name) -> None:
        members = self.members
        members.check_member()
        if members.view.removed(name):
            raise Removed(
                f'{name} was removed from the view; to take it back, run "kvs add '
                f'{name}" at a member'
            )
        unheard = [members.peer(peer).view is None for peer in members.peers]
        if unheard and all(unheard) and name not in members.peers:
            # Refuse: this node may have lost its disk.  It then knows only the setting
            # VIEW, and cannot tell whether the joining node was removed.
            raise NotServing(
                f"{members.me} has reached no other member since its start, so its "
                "view may be out of date"
            )

    def apply_announced(self, peer: Name, message: AnnounceView) -> None:
        """Apply a view change that another node has made; roles change at once."""
        members = self.members
        if peer in members.view.members:
            # Record the dead members first, because the change may remove them.
            self._mark_dead(message.dead)
        change = self.view_changes.adopt(View(message.view), message.replica_count)
        self.standing.view_changed(change)
        if peer not in members.view.members and not members.removed:
            return  # The peer's view was refused, so ignore whom it believes dead.
        self._mark_dead(message.dead)
        self.standing.update_role()
        if change is not None and members.removed:
            # The answer to the removal waits for the last writes of this node.
            self.standing.gossip_with_all()

    def _mark_dead(self, names: list[Name]) -> None:
        for name in names:
            if name != self.members.me:
                self.members.liveness.found_dead(name, self.runtime.now())

    def _view_of(self, name: Name, answers: dict[Name, PeerAnswer | PeerError]) -> View:
        """
        Return the view of a node that is to be added, from its answer to the probe.

        :raises BadRequest: if no node has answered under this name.
        """
        if name not in answers:  # ``update`` does not probe this node itself.
            return self.members.view
        answer = answers[name]
        if isinstance(answer, BadPeerMessage):
            raise BadRequest(f"{name} cannot be added: {answer}")
        if not isinstance(answer, HelloAnswer):
            why = answer.message if isinstance(answer, Refused) else str(answer)
            raise BadRequest(f"{name} cannot be added, as no node answers there: {why}")
        if answer.vectors is None:  # It has the same view.
            return self.members.view
        return View(answer.vectors.view)

    async def _wait_durable(self, change: ViewChange | None, deadline: float) -> None:
        commit = self.replica.last_commit if change is None else change.commit
        try:
            # Leave time to send the change to the members.
            await self.committer.durable(commit).addTimeout(
                self._limit_s(deadline, fraction=2 / 3), self.runtime.clock
            )
        except DeferredTimeoutError:
            raise Overloaded(
                "the disk is slow: the change of the view may or may not be stored; "
                "repeat the request"
            ) from None

    def _limit_s(self, deadline: float, *, fraction: float = 1.0) -> float:
        """
        Return the seconds that one phase of a view change may take: at most this
        fraction of the time left.
        """
        left_s = deadline - self.runtime.now()
        probe_s = self.runtime.settings.probe_s + self.members.longest_delay_s() / 2
        return max(0.0, min(probe_s, left_s * fraction))

    async def _probe(
        self, peers: list[Name], deadline: float
    ) -> dict[Name, PeerAnswer | PeerError]:
        hello = Hello(self.messenger.header())
        return await self._ask_all(peers, hello, self._limit_s(deadline))

    async def _send_view(
        self, peers: list[Name], dead: list[Name], deadline: float
    ) -> None:
        announcement = AnnounceView(
            header=self.messenger.header(),
            view=dict(self.members.view.entries),
            replica_count=self.replica.membership.replica_count,
            dead=dead,
        )
        await self._ask_all(peers, announcement, self._limit_s(deadline))

    async def _ask_all(
        self, peers: list[Name], request: PeerRequest, limit_s: float
    ) -> dict[Name, PeerAnswer | PeerError]:
        async def ask(peer: Name) -> PeerAnswer | PeerError:
            try:
                return await self.messenger.ask(
                    peer, request, connect_s=limit_s, total_s=limit_s
                )
            except PeerError as error:
                return error

        answers = await gatherResults([ensureDeferred(ask(peer)) for peer in peers])
        return dict(zip(peers, answers, strict=True))


def _views(
    answers: dict[Name, PeerAnswer | PeerError], own_view: View
) -> dict[Name, View]:
    """
    Return the views of the peers that have answered a probe; an answer without a view
    means that the peer's view equals ``own_view``.
    """
    return {
        peer: own_view if answer.vectors is None else View(answer.vectors.view)
        for peer, answer in answers.items()
        if isinstance(answer, HelloAnswer)
    }
