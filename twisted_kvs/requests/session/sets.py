"""
Writes the unconditional SETs of a node's Redis clients as plain writes, like PUTs.

Other commands are sent as steps: the replica gets the command itself, and runs it.
Such a SET needs no stored value, so it can skip that work.

Rule: R59, shared requests.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TypeAlias

from attrs import define
from twisted.internet.defer import Deferred, fail

from twisted_kvs.cluster.sites import Sites
from twisted_kvs.commands.replies import OK, Reply
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.options import Placement, RequestOptions
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.core.messages.results import Result
from twisted_kvs.requests.budget import Budget
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.early_answers.settling import Settler, Terms
from twisted_kvs.requests.in_flight import InFlight
from twisted_kvs.requests.session_past import SessionPast
from twisted_kvs.requests.shortcuts.direct_reads import DirectReads
from twisted_kvs.requests.write.coalescer import WriteCoalescer
from twisted_kvs.requests.write.writes import WriteRequests
from twisted_kvs.runtime.environment import Runtime

from .shared_requests import HasLeft, Part, SharedRequests, postpone_always

# Attributes of an enum are slow before Python 3.12.
_PUT, _BATCH = Operation.PUT, Operation.BATCH
SetQueue: TypeAlias = SharedRequests[str, Write]
"""Collects the SETs of one turn, in a request for the primary of each site."""


@define(eq=False, repr=False, slots=False)
class SessionSets:
    """Turns unconditional SETs into write requests, at this node or for the primary."""

    _runtime: Runtime
    _past: SessionPast
    _door: Door
    _sites: Sites
    _in_flight: InFlight
    _writes: WriteRequests
    _coalescer: WriteCoalescer
    _direct_reads: DirectReads
    _settler: Settler

    def __attrs_post_init__(self) -> None:
        runtime, coalescer = self._runtime, self._coalescer
        # SETs that wait for a commit are collected as long as the coalescer collects
        # writes.  Other SETs share only a request, as forwarded ones do.
        shares_commit = self._settler.writes_wait_for_commit
        always = partial(postpone_always, runtime, coalescer)
        self._local_sets: SetQueue = SharedRequests(
            runtime.now,
            postpone=coalescer.call_before_flush if shares_commit else always,
            send=self._write,
            is_eager=not shares_commit,
        )
        """Takes the unconditional SETs that this node writes itself."""
        self._forwarded_sets: SetQueue = SharedRequests(
            runtime.now, postpone=always, send=self._write, is_eager=True
        )
        """Takes the single SETs that go to another node, a healthy primary."""

    def queue_for(self, write: Write) -> SetQueue | None:
        """Return the queue for a client's single SET; None if the SET needs a step."""
        if not self._door.is_settable(write.key):
            return None
        if self._door.may_set(self._past):
            return self._local_sets
        # A SET with a TTL needs a step, so that the primary starts the TTL.
        is_direct = not write.expires and self._direct_reads.primary()
        return self._forwarded_sets if is_direct else None

    def set(self, queue: SetQueue, part: Part[Write]) -> None:
        """Execute one client's single SET, in a shared request if many are active."""
        site = self._runtime.key_rules.home
        should_share = queue is self._forwarded_sets and self._in_flight.count
        if (should_share or not queue.sends_alone(site)) and queue.share(site, part):
            return
        try:
            writing = self._write(site, part.items, part.has_left)
        except KVSError:
            writing = fail()
        writing.addBoth(part.done)

    def set_here(self, part: Part[Write]) -> None:
        """Execute the SETs of a pipeline, for which ``Door.may_set`` has said yes."""
        self._local_sets.add(self._runtime.key_rules.home, part)

    def _write(
        self,
        site: str,
        writes: Sequence[Write],
        client_left: HasLeft,
        budget: Budget | None = None,
    ) -> Deferred[list[Reply]]:
        """Make one request of SETs, all or none; the last one of each key counts."""
        last = tuple({write.key: write for write in writes}.values())
        operation = _BATCH if len(last) > 1 else _PUT
        terms = self._settler.terms_for_sets()
        # If another node is the primary, ``ordered`` makes the request go there.
        placement = Placement(
            ordered=not self._sites.is_solitary, outlasts_failover=True, site=site
        )
        writing = self._writes.change(
            operation,
            last,
            self._past.payload,
            terms.add_to(RequestOptions(placement=placement)),
            waits=True,
            budget=budget,
            client_left=client_left,
        )
        return writing.addCallback(self._written, terms, len(writes))

    def _written(self, result: Result, terms: Terms, count: int) -> list[Reply]:
        self._settler.learn(result, terms)
        if not self._settler.awaits_own_commit(result):
            if self._door.serves:
                self._past.advance()
            self._past.learn_result(result)
        return [OK] * count
