"""
Lets the commands of different Redis clients share a request, to save CPU time.

A request costs about twice as much as a small write in it.  So the commands that
clients send in one turn (iteration) of the event loop are collected, and become one
request.  These clients do not wait for each other, so any order is right.

But a request of SETs succeeds or fails as a whole.  Say that the store is over its
``maxmemory``, and that the SETs of two clients share a request::

    SET new <1,000 bytes>    needs room, and must get OOM
    SET b <4,400 bytes>      replaces 4,500 bytes, and must get OK

If their request fails, the second client would get the error of the first.  So after an
error that one client may have caused, each client's part is sent again alone.  Only
``SET new`` then gets ``OOM``.  A replica may also run only the first commands of a
request.  The parts that it has not begun are then sent again.

Invariant: the error or the departure of one client fails no command of another, unless
a replica has left their request unanswered.  Then the whole request may have run.

``SessionSets`` and ``SessionSteps`` hand each client's commands to ``add`` or
``share``, as a ``Part``.  They first ask ``sends_alone``, so that a client of a quiet
node need not wait for the end of the turn.

The example is ``test_at_the_cap`` in ``resp/test_shared_requests.py``.
All cases: ``docs/internals/protocol/redis-commands.md``.

Rule: R59, shared requests.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Generic, TypeAlias, TypeVar

from attrs import define
from msgspec import Struct
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from twisted_kvs.commands.replies import Reply
from twisted_kvs.core.errors import CapReached, ScriptBusy, ValueDamaged
from twisted_kvs.core.messages.requests import WRITES_MAX
from twisted_kvs.requests.budget import Budget
from twisted_kvs.requests.request import ClientLeft
from twisted_kvs.requests.steps.sending import SHARED_BYTES_MAX
from twisted_kvs.requests.write.coalescer import LONG_WAIT_S, WriteCoalescer
from twisted_kvs.runtime.environment import Runtime

FEW_PARTS, UNSHARED_MAX = 2, 16
"""A request with at most ``FEW_PARTS`` parts shows that few clients are active.  Then
the next ``UNSHARED_MAX`` parts are sent at once, each alone.  The part after them waits
for the end of its turn again, to find out whether more clients have come."""
_ERRORS_OF_ONE_CLIENT = CapReached, ClientLeft, ScriptBusy, ValueDamaged
_Route = TypeVar("_Route", bound=Hashable)
_Item = TypeVar("_Item")
HasLeft: TypeAlias = Callable[[], bool]
"""Returns whether a client must not write: this node has ended its connection, or was
suspended."""
Done: TypeAlias = Callable[[list[Reply] | Failure], object]
"""Takes the outcomes of the items that have run, or the failure of their request."""


def never_leaves() -> bool:
    """
    Return False: the ``HasLeft`` of commands that may run after their client left.
    """
    return False


class Part(Struct, Generic[_Item]):
    """One client's part of a shared request."""

    items: Sequence[_Item]
    """The client's steps (commands or transactions), or the writes of its SETs."""
    key_count: int
    size: int
    """The bytes of its values."""
    has_left: HasLeft
    done: Done
    budget: Budget | None = None
    """None for SETs, which are never sent back: their request begins a budget."""


class _Request(Struct, Generic[_Item]):
    """A request while it collects parts."""

    since: float
    parts: list[Part[_Item]]
    key_count: int
    size: int


@define(eq=False, repr=False, slots=False)
class SharedRequests(Generic[_Route, _Item]):
    """
    Collects the parts of one turn, in a request for each route.

    A route says where a request goes, such as to the primary of one site.
    """

    _now: Callable[[], float]
    _postpone: Callable[[Callable[[], None]], bool]
    """Arranges a call at the end of the turn; returns False if no other clients are
    worth waiting for."""
    _send: Callable[
        [_Route, list[_Item], HasLeft, Budget | None], Deferred[list[Reply]]
    ]
    """Makes a request, and returns an outcome for each item that has run. They run in
    their order, at least the first."""
    _is_eager: bool = False
    """Whether parts may be sent alone while few clients are active."""

    def __attrs_post_init__(self) -> None:
        self._unshared_left = 0
        self._open: dict[_Route, _Request[_Item]] = {}

    def sends_alone(self, route: _Route) -> bool:
        """
        Return whether the caller should send its next part alone and at once, because
        few clients are active.
        """
        self._unshared_left -= 1
        return self._unshared_left >= 0 and route not in self._open

    def add(self, route: _Route, part: Part[_Item]) -> None:
        """
        Queue commands for this turn's shared request, or send them at once if the node
        is idle.  The part's callback may run before this returns.
        """
        if not self.share(route, part):
            self._send_parts(route, [part])

    def share(self, route: _Route, part: Part[_Item]) -> bool:
        """
        Queue commands for this turn's shared request.  Return False if the node is
        idle; the caller then sends them alone.
        """
        request = self._open.get(route)
        if request is not None:
            keys, size = request.key_count + part.key_count, request.size + part.size
            if keys <= WRITES_MAX and size <= SHARED_BYTES_MAX:
                request.parts.append(part)
                request.key_count, request.size = keys, size
                return True
        elif not self._postpone(lambda: self._end_turn(route)):
            return False
        self._open[route] = _Request(self._now(), [part], part.key_count, part.size)
        if request is not None:
            # Send the full request now, so that the turn's budget sees how long it
            # takes.
            self._send_parts(route, request.parts)
        return True

    def _end_turn(self, route: _Route) -> None:
        request = self._open.pop(route)
        if self._is_eager:
            self._unshared_left = UNSHARED_MAX if len(request.parts) <= FEW_PARTS else 0
        if self._now() - request.since > LONG_WAIT_S:
            self._resend(route, request.parts, len(request.parts))
        else:
            self._send_parts(route, request.parts)

    def _resend(self, route: _Route, parts: list[Part[_Item]], size: int) -> None:
        """Send parts again, ``size`` at a time; fail those whose client has left."""
        for at in range(0, len(parts), size):
            staying = []
            for part in parts[at : at + size]:
                if part.has_left():
                    part.done(Failure(ClientLeft()))
                else:
                    staying.append(part)
            if staying:
                self._send_parts(route, staying)

    def _send_parts(self, route: _Route, parts: list[Part[_Item]]) -> None:
        def any_has_left() -> bool:
            return any(part.has_left() for part in parts)

        def charge_parts() -> None:
            if budget is not None:
                for own in budgets:
                    own.take_over(budget)

        def answered(outcomes: list[Reply]) -> None:
            end, finished = 0, []
            charge_parts()
            for part in parts:
                start, end = end, end + len(part.items)
                if replies := outcomes[start:end]:
                    finished.append((part.done, replies))
            # Resend the remaining parts in requests that fit into a turn, so that all
            # are queued at the primary before the next commands of the answered
            # clients.
            if remaining := parts[len(finished) :]:
                self._resend(route, remaining, len(finished))
            for done, replies in finished:
                done(replies)

        def failed(failure: Failure) -> None:
            if len(parts) > 1 and failure.check(*_ERRORS_OF_ONE_CLIENT):
                # Nothing has run, and one client may have caused the error alone.
                charge_parts()
                self._resend(route, parts, 1)
                return
            for part in parts:
                part.done(failure)

        items = [item for part in parts for item in part.items]
        budgets = [part.budget for part in parts if part.budget is not None]
        budget = Budget.least(budgets) if budgets else None
        sending = maybeDeferred(self._send, route, items, any_has_left, budget)
        sending.addCallbacks(answered, failed)


def postpone_always(
    runtime: Runtime, coalescer: WriteCoalescer, call: Callable[[], None]
) -> bool:
    """
    Arrange a call at the end of the turn, even if this node is idle: the commands may
    go to another node, and then sharing a request pays.
    """
    if not coalescer.call_before_flush(call):
        runtime.clock.callLater(0, call)
    return True
