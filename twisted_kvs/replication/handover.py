"""
The handover by a node that stops (R38).

A primary keeps its role until its *successor*, the next replica in the failover order,
has nearly all writes.  So clients do not wait for a large transfer.  Then it resigns,
and passes on the rest.

Invariant: the handover of a primary ends only when its successor has all that clients
may have seen, when there is no successor, or after ``STALLED_S`` without progress.

Rule: R38, failover and handover.
"""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass

from twisted.internet.defer import CancelledError, Deferred, ensureDeferred, succeed
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import Name, VersionVector, leq, meet
from twisted_kvs.core.messages.peer import Hello

from .exchange import Exchanges
from .primary import PrimaryOrder
from .replica_set import TIER, ReplicaSet
from .takeover import Takeover

STALLED_S = 20.0
"""A handover fails if neither the own disk nor the successor gets on for so long."""
QUICK_S = 0.1
"""A successor that catches up within this time and two round trips is close enough."""
_LOOK_S = 0.005, 0.1
"""The shortest and the longest pause between two looks at the successor."""


class _Stalled(Exception):
    """The handover makes no progress; the message says where."""


@dataclass(eq=False, repr=False)
class Handover:
    """Passes this node's writes and its role of primary on, before it stops."""

    _log = Logger()

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    _: KW_ONLY
    takeover: Takeover
    exchanges: Exchanges

    def __post_init__(self) -> None:
        self._order = self.takeover.primary_order
        self._during_drain: Deferred[None] = succeed(None)
        self._led: dict[PrimaryOrder, None] = {}
        """The failover orders whose next primary needs this node's writes."""

    def begin(self) -> None:
        """Hand over during the drain, if another replica of this site can take over."""
        others = set(self._order.queue()) - {self.members.me}
        if not all(map(self.members.sites.is_remote, others)):
            self._during_drain = ensureDeferred(self._hand_over(may_return=True))
            self._during_drain.addErrback(lambda end: end.trap(CancelledError))

    async def finish(self) -> None:
        """Hand over for good; peers must reach this node until that has ended."""
        self._during_drain.cancel()
        if not self.members.alone:
            try:
                await self._hand_over(may_return=False)
            except CancelledError:
                self._order.resign()
                raise

    async def _hand_over(self, *, may_return: bool) -> None:
        order, takeover, runtime = self._order, self.takeover, self.runtime
        orders = order.with_sites()
        self._led |= {
            one: None for one in orders if one.is_first() or one.last_decision
        }
        stalled = None
        try:
            await self._close_gap([one for one in orders if one.is_primary])
        except _Stalled as error:
            stalled = error
        order.resign(may_return=may_return)
        hello = Hello(takeover.messenger.header())
        told = [
            ensureDeferred(takeover.probes.ask(name, hello))
            for name in sorted(filter(takeover.must_ask, self.members.peers))
        ]
        try:
            if not stalled:
                await self._pass_writes(list(self._led))
        except _Stalled as error:
            stalled = error
        if stalled:
            self._log.warn(
                "the handover has failed, so this stop is a node failure: {cause} has "
                "made no progress for {seconds:.0f} s; start this node again",
                cause=stalled,
                seconds=STALLED_S,
            )
        until = runtime.now() + takeover.probe_s()
        with suppress(_Stalled):
            await self._pass_writes(orders, until)
        # A member that missed the resignation would send requests to a closed port.
        while order.has_unconfirmed() or (
            runtime.now() < until and not all(one.called for one in told)
        ):
            await deferLater(runtime.clock, _LOOK_S[0])

    async def _close_gap(self, orders: list[PrimaryOrder]) -> None:
        """Pass on writes until that is quick, or gets no quicker despite new ones."""
        self._order.is_handing_over, before_s = True, math.inf
        quick_s = QUICK_S + 2 * self.members.longest_delay_s()
        while True:
            began = self.runtime.now()
            await self._pass_writes(orders)
            if not quick_s < (took_s := self.runtime.now() - began) < 0.9 * before_s:
                return
            before_s = took_s

    async def _pass_writes(
        self, orders: list[PrimaryOrder], until: float = math.inf
    ) -> None:
        """Gossip with the successors until they have all writes made so far."""
        runtime, replica, of = (
            self.runtime,
            self.replica_set.replica,
            self.replica_set.of,
        )
        commit, began = replica.last_commit, runtime.now()
        written: VersionVector | None = None
        progress: tuple[object, float] = None, began
        self.replica_set.committer.kick()
        while names := self._successors(orders):
            # After a failed commit, the earlier writes must still be passed on.
            is_stored = replica.durable_commit >= commit
            if written is None and (is_stored or self.replica_set.committer.full):
                written = replica.durable.vv
            cause, state = "its disk", list[object]([replica.durable_commit])
            if written is not None:
                if not (names := [n for n in names if not leq(written, of(n).vv)]):
                    return
                cause = names[0]
                state = [(of(n).parts_stored, meet(written, of(n).vv)) for n in names]
                for name in names:
                    self.exchanges.start(name)
            now = runtime.now()
            if state != progress[0]:
                progress = state, now
            if now >= min(progress[1] + STALLED_S, until):
                raise _Stalled(cause)
            pause_s = min(_LOOK_S[0] + (now - began) / 10, _LOOK_S[1])
            await deferLater(runtime.clock, pause_s)

    def _successors(self, orders: list[PrimaryOrder]) -> list[Name]:
        """List the next primaries, except those whose disks have no room for writes."""
        me, of = self.members.me, self.replica_set.of
        names = {next((n for n in one.queue() if n != me), me) for one in orders} - {me}
        return sorted([name for name in names if of(name).place < 2 * TIER])
