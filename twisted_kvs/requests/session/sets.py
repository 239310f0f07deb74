"""
Writes the plain SETs of a node's Redis clients, without making steps of them.

Rule: R59, shared requests.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from attrs import define
from twisted.internet.defer import Deferred, fail

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.cluster.sites import Sites
from twisted_kvs.commands.replies import OK, Reply
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.options import Placement, RequestOptions
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.core.messages.results import Result, WriteOutcome
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.early_answers.at_primary import EarlyAnswers
from twisted_kvs.requests.early_answers.unsettled import UnsettledWrites
from twisted_kvs.requests.in_flight import InFlight
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.requests.session_past import SessionPast
from twisted_kvs.requests.shortcuts.direct_reads import DirectReads
from twisted_kvs.requests.write.coalescer import WriteCoalescer
from twisted_kvs.requests.write.writes import WriteRequests

from .shared_requests import HasLeft, Part, SharedRequests, postpone_always

# Attributes of an enum are slow before Python 3.12.
_PUT, _BATCH = Operation.PUT, Operation.BATCH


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
    _unsettled: UnsettledWrites
    _early_answers: EarlyAnswers

    def __attrs_post_init__(self) -> None:
        runtime, coalescer = self._runtime, self._coalescer
        self._pending_early = self._early_answers.pending
        """Not empty while early answers wait for their commit."""
        is_early = bool(runtime.settings.redis_commit_ms)
        always = partial(postpone_always, runtime, coalescer)
        self.sets: SharedRequests[None, Write] = SharedRequests(
            runtime.now,
            postpone=always if is_early else coalescer.call_before_flush,
            send=self._write,
            is_eager=is_early,
        )
        """Takes the unconditional SETs that this node writes itself."""
        self._forwarded_sets: SharedRequests[None, Write] = SharedRequests(
            runtime.now, postpone=always, send=self._write, is_eager=True
        )
        """Takes the lone SETs for a healthy primary."""

    def sets_for(self, write: Write) -> SharedRequests[None, Write] | None:
        """Return the queue for a client's single SET; None if the SET needs a step."""
        if not self._door.is_settable(write.key):
            return None
        if self._door.may_set(self._past):
            return self.sets
        # A SET with a TTL needs a step, so that the primary starts the TTL.
        is_direct = not write.expires and self._direct_reads.primary()
        return self._forwarded_sets if is_direct else None

    def set(self, sets: SharedRequests[None, Write], part: Part[Write]) -> None:
        """Execute one client's single SET, in a shared request if many are active."""
        should_share = sets is self._forwarded_sets and self._in_flight.count
        if (should_share or not sets.sends_alone(None)) and sets.share(None, part):
            return
        try:
            writing = self._write(None, part.items, part.has_left)
        except KVSError:
            writing = fail()
        writing.addBoth(part.done)

    def _write(
        self, _: None, writes: Sequence[Write], client_left: HasLeft | None
    ) -> Deferred[list[Reply]]:
        """Make one request of SETs, all or none; the last one of each key counts."""
        last = tuple({write.key: write for write in writes}.values())
        operation = _BATCH if len(last) > 1 else _PUT
        sites, losses = self._sites, self._unsettled.losses
        seen, is_ordered = self._unsettled.for_request(), not sites.is_solitary
        options = RequestOptions(
            early=seen, placement=Placement(ordered=is_ordered, site=sites.own)
        )
        writing = self._writes.change(
            operation,
            last,
            self._past.payload,
            options,
            waits=True,
            client_left=client_left,
        )
        return writing.addCallback(self._written, losses, len(writes))

    def write_and_read(
        self,
        writes: tuple[Write, ...],
        client_left: Callable[[], bool],
        read: Callable[[], None],
    ) -> Deferred[list[Reply]]:
        """
        Execute fast-path SETs that GETs follow: all or none, never at another node.

        :param read: answers the GETs; called just before the writes are executed.
        """
        runtime, now = self._runtime, self._runtime.now()
        self._in_flight.check()
        request = KeyRequest(
            operation=_BATCH,
            keys=[write.key for write in writes],
            writes=writes,
            options=RequestOptions(
                early=self._unsettled.for_request(),
                placement=Placement(site=self._sites.own),
            ),
            payload=self._past.payload,
            deadline=now + runtime.settings.request_s,
            waits_until=now + runtime.settings.redis_wait_s,
            client_left=client_left,
            read_first=read,
        )
        losses = self._unsettled.losses
        return self._coalescer.execute(request).addCallback(self._written, losses)

    def _written(self, result: Result, losses: int, count: int = 0) -> list[Reply]:
        self._unsettled.learn(result, losses)
        if not (
            isinstance(result, WriteOutcome) and result.early and self._pending_early
        ):
            if self._door.serves:
                self._past.advance()
            self._past.learn_result(result)
        return [OK] * count
