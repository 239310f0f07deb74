"""
Lets a node fetch many writes from a member that accepts no connections, as behind NAT.

Such a member is called undiallable.  It can still send small deltas (batches of missing
writes) in the gossip that it starts.  But the receiver must pull a large delta, part by
part::

    node 1    MSET of 100 keys, during a partition; say that a part holds 5 keys
    the partition heals, but only node 1 can open connections
    node 0    cannot connect to pull them, and would never get the keys

So node 0 asks node 1, during gossip, for long polling.  Node 1 keeps one ``Poll`` open
at node 0.  Node 0 answers it with a ``Call``, which carries its request, a ``Pull`` or
``NextPart``.  The next poll carries the answer to that request.  Pushing the parts
would need a second protocol for their pace, retries and resumption.  With polls, the
delta is made, stored and resumed like any other, and all 100 keys appear at once.

``Pulls`` and ``DeltaReceiver`` send their requests through ``ask``, which connects as
usual if it can.  At the undiallable member, ``GossipRoutes`` starts ``poll``.

The case is ``test_it_arrives`` in ``protocol/test_undiallable.py``.  All cases:
``docs/internals/protocol/requests.md``.

Rules: R7, a pull is one atomic delta; R23, the primary.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from attrs import define
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import PeerError, PeerTimedOut
from twisted_kvs.core.messages.peer import (
    Call,
    NextPart,
    PartAnswer,
    PeerAnswer,
    Poll,
    Pull,
    PullAnswer,
    Refused,
)
from twisted_kvs.runtime.environment import Runtime

from .answerers import Answerers
from .messenger import Messenger


@define(eq=False, repr=False, slots=False)
class Polls:
    """Both ends of polling: makes calls, and polls the peers that ask for it."""

    _runtime: Runtime
    _members: Members
    _messenger: Messenger
    _answer: Callable[[Name, int, Pull | NextPart], Deferred[PeerAnswer]]
    """Called with a peer, its boot id and its request.  Answers the request as if the
    peer had sent it directly."""

    def __attrs_post_init__(self) -> None:
        self._calls: dict[Name, Call | Poll] = {}
        """The call to each peer, or the poll that has just brought its answer."""
        self._waits: dict[Name, Deferred[None]] = {}
        """The wait for each peer: its poll waits for a call, or a call waits for its
        answer."""
        self._fetched: dict[Name, Call] = {}
        """The last call that a poll of each peer has fetched."""
        self._polled = set[Name]()

    def expects(self, peer: Name) -> bool:
        """Whether this node wants a peer to poll it."""
        return peer in self._members.undiallable()

    async def ask(
        self, peer: Name, request: Pull | NextPart, *, connect_s: float, total_s: float
    ) -> PeerAnswer:
        """
        Send a request like ``Messenger.ask``.  If the peer is expected to poll, hand
        the request to its poll instead.
        """
        messenger, calls, now = self._messenger, self._calls, self._runtime.now
        if peer in calls or not self.expects(peer):
            return await messenger.ask(
                peer, request, connect_s=connect_s, total_s=total_s
            )
        # The number is random, so that a late answer fits no call of this node after a
        # restart.
        calls[peer] = call = Call(self._runtime.rng.getrandbits(48), request)
        began, settings = now(), self._runtime.settings
        short_s, long_s = settings.gossip_progress_s, settings.gossip_total_s
        self._wake(peer)
        while calls[peer] is call and self.expects(peer):
            # Allow the long timeout once the call is fetched: unlike a connection, a
            # poll does not show that a large answer is coming.
            is_fetched = self._fetched.get(peer) is call
            if now() - began >= (max(total_s, long_s) if is_fetched else short_s):
                break
            await self._wait(peer)
        if isinstance(poll := calls.pop(peer), Poll) and poll.carried:
            return messenger.read(poll.carried)
        raise PeerTimedOut(f"no poll of {peer} has brought an answer")

    def register(self, answerers: Answerers) -> None:
        """Answer ``Poll``."""
        answerers.add(Poll, lambda asker, poll: self.answer(asker.name, poll))

    async def answer(self, peer: Name, poll: Poll) -> Call | Refused:
        """
        Take the answer that a poll carries; return the next call, or repeat a call
        whose answer was lost.
        """
        if (call := self._calls.get(peer)) and call.number == poll.number:
            self._calls[peer] = poll
            self._wake(peer)
        if peer not in self._calls:
            await self._wait(peer)
        if not self.expects(peer):
            return Refused(400, "this node needs no more polls")
        if not isinstance(call := self._calls.get(peer), Call):
            return Call()
        self._fetched[peer] = call
        return call

    async def poll(self, peer: Name) -> None:
        """Poll a peer until that fails or is refused; gossip may then start it anew."""
        if peer in self._polled:
            return
        self._polled.add(peer)
        settings, poll = self._runtime.settings, Poll()
        limits_s = settings.gossip_progress_s, settings.gossip_total_s
        try:
            while True:
                reply = await self._messenger.try_once(peer, poll, *limits_s)
                if not isinstance(call := reply.answer, Call):
                    return
                request = call.carried
                answer = request and await self._answer(peer, reply.boot_id, request)
                assert isinstance(answer, PullAnswer | PartAnswer | Refused | None)
                poll = Poll(call.number, answer)
        except PeerError:
            return
        finally:
            self._polled.remove(peer)

    async def _wait(self, peer: Name) -> None:
        # Wait only half of ``gossip_progress_s``, after which the poller gives up.
        wait_s = self._runtime.settings.gossip_progress_s / 2
        self._waits[peer] = deferLater(self._runtime.clock, wait_s)
        with suppress(CancelledError):
            await self._waits[peer]

    def _wake(self, peer: Name) -> None:
        if peer in self._waits:
            self._waits[peer].cancel()
