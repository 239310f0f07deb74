"""
Answers a direct read at the primary: a peer's read that has skipped routing.

The primary answers in the turn in which the message arrives, or declines; it never
waits.  ``direct_reads.py`` has the sender's side, and an example.

Rule: R54, direct reads.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted_kvs.commands.meter import RunLater, RunLong
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.forwards import GETS_BYTES_MAX, DirectAnswer, DirectRead
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.requests import Operation
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.settings import LARGE_BYTES
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.read_state import APPLIED, DECLINED, ReadState
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.requests.store_reads.queries import LocalQueries
from twisted_kvs.runtime.environment import Runtime

from .direct_reads import GET_DECLINED, LIMIT_S, NO_VALUE

_DECLINING = DirectAnswer({}, 0, [])
"""The answer that declines a whole direct read."""


@dataclass(eq=False, repr=False)
class DirectAnswers:
    """Answers the direct reads of other nodes, if the door allows it."""

    runtime: Runtime
    replica: Replica
    door: Door
    queries: LocalQueries

    def answer(self, read: DirectRead) -> DirectAnswer:
        """Answer at once as the primary, or decline."""
        past = self.replica.durable.expand(Payload(read.vector, read.lamport))
        if (state := self.door.state_for_peer(read, past)) is DECLINED:
            return _DECLINING
        try:
            if read.steps:
                return self._run(read, past, state)
            return self._get(read, past, state)
        except (RunLater, RunLong, KVSError):
            return _DECLINING

    def _run(self, read: DirectRead, past: Payload, state: ReadState) -> DirectAnswer:
        request = KeyRequest(
            operation=Operation.QUERY,
            keys=read.keys,
            options=RequestOptions(steps=read.steps),
            payload=past,
            deadline=self.runtime.now() + LIMIT_S,
            is_forwarded=True,
        )
        replied = self.queries.query(request, state)
        return DirectAnswer.of(replied) if replied.fresh else _DECLINING

    def _get(self, read: DirectRead, past: Payload, state: ReadState) -> DirectAnswer:
        replica, keys, wall_us = self.replica, read.keys, self.runtime.wall_us()
        values, free_bytes = [], GETS_BYTES_MAX if len(keys) > 1 else LARGE_BYTES
        for key in keys:
            found = self.door.show(key, wall_us, state) if free_bytes > 0 else DECLINED
            value = GET_DECLINED if found is DECLINED else found or NO_VALUE
            free_bytes -= len(value)
            values.append(value if free_bytes >= 0 else GET_DECLINED)
        if state is APPLIED:
            # Keep uncommitted writes out of the payload: they may yet be lost.
            return DirectAnswer({}, replica.lamport, values, replica.applied_vv)
        pairs = zip(keys, values, strict=True)
        shown = [key for key, value in pairs if value != GET_DECLINED]
        vector, lamport = replica.seen(shown, past)
        return DirectAnswer(vector, lamport, values)
