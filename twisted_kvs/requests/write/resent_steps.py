"""
Keeps a long step from running again when its client has timed out and resent it (R52).

A Redis command has no id.  So a *copy* is a step with the same commands as a long one.
It waits until that has ended.  It is refused if the client of the long step has left
without the reply, and otherwise runs like any other step.

Rule: R52, long steps.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable
from dataclasses import dataclass

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.commands.replies import pack_reply
from twisted_kvs.commands.steps import NOT_READY
from twisted_kvs.core.errors import KVSError, SentAgain, Unanswered
from twisted_kvs.core.messages.results import Rejected, Result
from twisted_kvs.requests.request import SLOW_S, KeyRequest

NOTICE_S = 0.4
"""How long copies wait for the client's node to report that the client has left."""
REFUSED_S = 10.0
"""How long copies are refused after the client has left: the longest backoff of a
client's retry."""
_SENT_AGAIN = (
    "this command or pipeline has just run for a client that timed out, and is not run "
    "again; raise the client's timeout"
)


@dataclass(slots=True, eq=False)
class _LongStep:
    request_id: str
    commands: object
    began: float
    until: float = math.inf
    """Until when copies wait or are refused."""
    is_abandoned: bool = False


class ResentSteps:
    """Remembers the long steps that may write, while their copies may arrive."""

    def __init__(self, runtime: Runtime, members: Members) -> None:
        self._runtime, self._members = runtime, members
        self.steps: list[_LongStep] = []

    async def watch(self, request: KeyRequest, running: Awaitable[Result]) -> Result:
        """Return the result of a long step, and hold its copies back meanwhile."""
        now, options = self._runtime.now, request.options
        step = _LongStep(options.id, options.steps[0].commands, now())
        self.steps.append(step)
        has_run = False
        try:
            result = await running
            has_run = not isinstance(result, Rejected)
        except Unanswered:
            has_run = True
            raise
        finally:
            step.until = now()
            if has_run:
                self._has_ended(step, request)
        return result

    def _has_ended(self, step: _LongStep, request: KeyRequest) -> None:
        if request.asker_left is not None and step.until - step.began > SLOW_S:
            step.until += NOTICE_S + 2 * self._members.longest_delay_s()
        # A sender that no longer waits has stopped, and its client got no reply.
        left = request.asker_left or request.client_left
        if left is not None and left():
            self._abandon(step)

    def abandon(self, request_id: str) -> None:
        """Learn that the client of a forwarded request has left without the reply."""
        for step in self.steps:
            if step.request_id == request_id:
                self._abandon(step)

    def _abandon(self, step: _LongStep) -> None:
        step.is_abandoned, step.until = True, self._runtime.now() + REFUSED_S

    def check(self, request: KeyRequest) -> tuple[KVSError | None, list[bytes]] | None:
        """
        Return the error or outcome of a request with a copy; None if it may run.

        The other steps do not run either: they may be the rest of the same pipeline.
        """
        now, options = self._runtime.now(), request.options
        self.steps = [step for step in self.steps if step.until > now]
        copied = [
            step
            for step in self.steps
            if not (options.id and options.id == step.request_id)
            and any(one.commands == step.commands for one in options.steps)
        ]
        if not (copied and request.waits):
            return None
        if any(step.is_abandoned for step in copied):
            return SentAgain(_SENT_AGAIN), []
        return None, [pack_reply(NOT_READY)]
