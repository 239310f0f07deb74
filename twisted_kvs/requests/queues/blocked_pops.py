"""
Lets the workers of all nodes wait in one queue, and brings each its job from the
primary.

Eight workers send ``BLPOP q 0``, one after the other, to four different nodes.  Then a
client pushes eight jobs.  As in Redis, the worker that has waited longest must get the
first job, and an ``LLEN q`` right after the push must return 0.

Suppose that the primary only told the nodes of the push, and each worker tried again.
The fastest node would get the first job, and any ``LPOP`` could overtake all workers.
Each job would also cost a second commit and two more messages.

So the primary keeps the blocked commands of all nodes in its memory (``WaitingRoom``),
and pops for them in the same batch as the push.  This module then sends each outcome,
the packed reply, to the worker's node, where ``blocked.py`` finds the worker by its
``Ticket``.  It sends nothing until the push is acknowledged, and drops the outcomes if
the push fails.  An outcome that does not arrive is kept: the worker's node resends its
command about once a second, and so fetches it.  If no worker takes the job,
``redelivery.py`` puts it back.

``StepWrites.add`` calls ``take_served`` after commands that have unblocked a worker.
``committed`` is called after each commit, because a push may also arrive from another
replica.  ``Node`` calls ``beat`` in each round of gossip.  After a failover, it has
this node's workers queue at the new primary, which orders them by their time of
waiting.

The tests are ``test_order`` and ``test_a_failover`` in ``resp/test_queues.py``.
All cases: ``docs/internals/protocol/queues.md``.

Rule: R44, blocked clients.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

from attrs import define
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twisted_kvs.cluster.members import Members
from twisted_kvs.commands.node_state.waiting import WaitingRoom
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.options import WHOLE_CLUSTER
from twisted_kvs.core.messages.peer import Served, ServedAnswer
from twisted_kvs.core.messages.requests import Ticket
from twisted_kvs.core.messages.results import Result
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.replication.pushes.sender import Pushes
from twisted_kvs.requests.majority.keys import MajorityKeys
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.runtime.environment import Runtime

from .blocked import BlockedClients

SEND_S = 3.0
"""Time limit for the message with the outcomes of a node's blocked clients."""


@define(eq=False, repr=False, slots=False)
class BlockedPopServer:
    """Keeps a primary's queue of blocked commands, and sends out their outcomes."""

    _runtime: Runtime
    _members: Members
    _primary_order: PrimaryOrder
    _messenger: Messenger
    _pushes: Pushes
    _majority: MajorityKeys
    _blocked: BlockedClients
    _serve: Callable[[str, bool], Awaitable[object]]
    """
    Makes a write request in which only blocked commands run.  Its arguments are the
    site whose primary runs them, and whether they need the votes of a majority.  It is
    a callback because ``NodeSteps``, which it calls, depends on this object.
    """

    def __attrs_post_init__(self) -> None:
        self.room = WaitingRoom(self._runtime.now, self._ask_majority)
        self._sending_since: dict[Ticket, float] = {}
        """Since when each outcome waits for the disk or is on its way."""
        self._serving: set[bool] = set()
        """The requests for blocked commands that are running: True for the one with the
        votes of a majority, False for the one without."""
        self._primaries: list[Name] = []

    def serves_beyond(self, site: str) -> bool:
        """Return whether a request has just unblocked a client outside of a site."""
        site_of = self._members.sites.of
        return any(site_of(ticket.node) != site for ticket, _ in self.room.served)

    def take_served(
        self, request: KeyRequest
    ) -> Callable[[Result | Failure], Result | Failure]:
        """
        Take the outcomes of the commands that a write request has just unblocked.

        :returns: the callback for the request's result, which sends or revokes them.
        """
        served = self.room.take_served()
        self._sending_since.update(dict.fromkeys(served, self._runtime.now()))

        # Delay no push to these nodes: they hold a pop until they have its writes.
        nodes = {ticket.node for ticket in served}
        for node in nodes:
            self._pushes.peer_waits(node)
        ended: Deferred[Result | None] = Deferred()
        ensureDeferred(self._deliver(served, request, ended))

        def end(result: Result | Failure) -> Result | Failure:
            for node in nodes:
                self._pushes.peer_is_answered(node)
            ended.callback(None if isinstance(result, Failure) else result)
            return result

        return end

    async def _deliver(
        self,
        served: dict[Ticket, bytes],
        request: KeyRequest,
        ended: Deferred[Result | None],
    ) -> None:
        if served and request.options.placement.majority:
            with self._majority.rounds.deciding(writes=True) as decision:
                result = await ended
                if result and not await self._majority.confirm(decision, request):
                    result = None
        else:
            result = await ended
        if result is None:
            self.room.revoke(served.__contains__)
            for ticket in served:
                self._sending_since.pop(ticket, None)
            return
        for node in dict.fromkeys([ticket.node for ticket in served]):
            outcomes = [one for one in served.items() if one[0].node == node]
            ensureDeferred(self._send(node, Served.by(result, outcomes)))

    async def _send(self, node: Name, served: Served) -> None:
        answer: object = None
        if node == self._runtime.me:
            answer = self._blocked.answer(served)
        else:
            with suppress(KVSError):
                answer = await self._messenger.ask(
                    node, served, connect_s=1, total_s=SEND_S
                )
        for ticket, _ in served.outcomes:
            self._sending_since.pop(ticket, None)
            if answer == ServedAnswer(ticket.boot_id):
                self.room.delivered(ticket)
        if not isinstance(answer, ServedAnswer):
            # If the node is alive, its next tries fetch the outcomes and queue again.
            self.room.expire(lambda ticket: ticket.node == node)

    def sending_s(self, node: Name) -> float:
        """Return the age of the oldest outcome on its way to a node; 0 if none."""
        now = self._runtime.now()
        return now - min(
            [at for t, at in self._sending_since.items() if t.node == node], default=now
        )

    def revoke(self, node: Name) -> None:
        """
        Drop the outcomes that a node has not got and that are not being sent.  Call it
        before their pops are undone, or the elements could be delivered twice.
        """
        self.room.revoke(lambda t: t.node == node and t not in self._sending_since)

    def committed(self, commit: Commit) -> None:
        """
        Retry blocked commands after a commit, which may bring list elements from other
        nodes.
        """
        if not self.room:
            return
        own_dots = {version.dot for version in commit.minted}
        keys = [one.key for one in commit.insert if one.dot not in own_dots]
        self.room.written(keys if commit.validate is None else None)
        self._serve_soon()

    def wake(self, key: str) -> None:
        """Retry the blocked commands that wait for a key."""
        self.room.written([key])
        self._serve_soon()

    def wake_all(self) -> None:
        """Retry all blocked commands."""
        self.room.written(None)
        self._serve_soon()

    def _ask_majority(self) -> bool:
        if not self._primary_order.is_primary or self._majority.obstacle():
            return False
        self._serve_soon(votes=True)
        return True

    def _serve_soon(self, *, votes: bool = False) -> None:
        if (votes or self.room.ready) and votes not in self._serving:
            self._serving.add(votes)
            ensureDeferred(self._serve_ready(votes))

    async def _serve_ready(self, with_votes: bool) -> None:
        try:
            await deferLater(self._runtime.clock, 0)
            with suppress(KVSError):
                while self.room.parked if with_votes else self.room.ready:
                    if (site := self._led_site()) is None or (
                        with_votes and site != WHOLE_CLUSTER
                    ):
                        break
                    await self._runtime.turn.wait_for_time()
                    await self._serve(site, with_votes)
        finally:
            self._serving.remove(with_votes)

    def _led_site(self) -> str | None:
        """
        Return the site of which this node is the primary, or ``WHOLE_CLUSTER``; None if
        it is no primary.
        """
        sites = WHOLE_CLUSTER, self._members.sites.own
        return next(
            (one for one in sites if self._primary_order.of(one).is_primary), None
        )

    def beat(self) -> None:
        """
        Drop the commands of dead or restarted nodes, and resend this node's own
        commands to a new primary; call it in each gossip round.
        """
        is_serving = self.room and self._led_site() is not None
        alive = self._members.alive() if is_serving else ()
        self.room.expire(lambda one: one.node not in alive or self._has_restarted(one))
        if self.room:
            self.room.unpark()  # The majority may be gone by now.
            self._serve_soon()
        if self._blocked:
            order, site = self._primary_order, self._members.sites.own
            primaries = order.queue()[:1] + order.of(site).queue()[:1]
            before, self._primaries = self._primaries, primaries
            if before != primaries:
                self._blocked.wake_all()

    def _has_restarted(self, ticket: Ticket) -> bool:
        if ticket.node == self._runtime.me:
            return ticket.boot_id != self._runtime.boot_id
        return self._members.peer(ticket.node).boot_id not in (ticket.boot_id, 0)
