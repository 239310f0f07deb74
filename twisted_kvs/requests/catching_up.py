"""
Keeps Redis commands from running on a store that lacks data, while that can be helped.

An HTTP answer of a node that has not caught up is flagged as stale.  A Redis reply has
no flag, so its client would take nil for the truth (R15).  Such a command is tried
again, until a replica with the data runs it or this node reaches none any more.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from msgspec.structs import replace
from twisted.internet.task import deferLater

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.errors import MAYBE_EXECUTED, NotServing, Unanswered
from twisted_kvs.core.messages.requests import Operation
from twisted_kvs.core.messages.results import Result
from twisted_kvs.replication.standing import OwnStanding

from .in_flight import InFlight
from .request import KeyRequest

RETRY_S = 0.1
"""The requests of many clients must not slow down the copy that they wait for."""
_BLIND = frozenset({b"set", b"setex", b"psetex", b"mset"})
"""Without a condition, neither their effect nor their reply depends on the store."""


class Postponed(NotServing):
    """Has the request as it was last, with the replicas that may have executed it."""

    def __init__(self, request: KeyRequest) -> None:
        super().__init__("this node has not caught up with the others; try again")
        self.request = request


@dataclass(eq=False, repr=False)
class CatchingUp:
    """Postpones the commands that this node would answer wrongly."""

    runtime: Runtime
    standing: OwnStanding
    in_flight: InFlight

    def check(self, request: KeyRequest) -> None:
        """
        Check that a request may run on the store of this node.

        :raises Postponed: if not.  A forwarded one may be of a Redis client, too.
        """
        if (
            (request.waits or request.asker_left is not None)
            and self.standing.reaches_missing_data
            and _shows_store(request)
        ):
            raise Postponed(request)

    async def retrying(
        self, answer: Callable[[KeyRequest], Awaitable[Result]], request: KeyRequest
    ) -> Result:
        """
        Return the answer to a request; try again while that raises ``Postponed``.

        :raises KVSError: when the time is up.
        """
        runtime, ordered = self.runtime, request.options.ordered
        until = runtime.now() + runtime.settings.failover_s
        while True:
            try:
                return await answer(request)
            except Postponed as postponed:
                request = postponed.request
                if runtime.now() >= until or self.in_flight.stopping:
                    if request.options.tried and not request.operation.reads:
                        raise Unanswered(MAYBE_EXECUTED) from None
                    raise request.worded(NotServing(str(postponed))) from None
            await deferLater(runtime.clock, RETRY_S)
            request = replace(
                request.with_options(ordered=ordered, skipped=()),
                deadline=runtime.now() + runtime.settings.request_s,
            )


def _shows_store(request: KeyRequest) -> bool:
    """Return whether a request is a page of keys, or has commands that use values."""
    return request.operation is Operation.KEYS or any(
        name.lower() not in _BLIND
        for step in request.options.steps
        for name, _, _ in step.commands
    )
