"""
Collects the writes of accepted requests in the open batch, and has the versions of that
batch created (minted) when the next request cannot join it.

Rules: R3, write; R21, batches; R45, eviction.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import define
from twisted.python.failure import Failure

from twisted_kvs.core.errors import DiskFull, StorageFull
from twisted_kvs.core.messages.requests import WRITES_MAX
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.eviction.evictor import Evictor
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.accepted import Accepted
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.early_answers.for_writes import EarlyWriteAnswers
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer

from .batch import OpenBatch, fail_all, split_payload
from .batch_writer import BatchWriter


@define(eq=False, repr=False, slots=False)
class Batcher:
    """Keeps the open batch of writes."""

    _runtime: Runtime
    _replica: Replica
    _committer: Committer
    _standing: OwnStanding
    _primary_order: PrimaryOrder
    _door: Door
    _evictor: Evictor
    _batch_writer: BatchWriter
    _early_write_answers: EarlyWriteAnswers

    def __attrs_post_init__(self) -> None:
        self.open_batch: OpenBatch | None = None
        """The batch that the next request may join, if there is one."""

    def prefetch(self, arrived: Iterable[tuple[KeyRequest, object]]) -> None:
        """Read the keys of several requests from the store in one query."""
        keys: list[str] = []
        for request, _ in arrived:
            keys += request.keys[:WRITES_MAX]
        if len(keys) > 1:
            self._replica.antichains.prepare(keys)

    def make_way(self, accepted: Accepted, *, must_be_alone: bool) -> bool:
        """
        Mint the open batch, unless the request may join it.

        :returns: whether the request may share a batch with others.
        """
        request, batch = accepted.request, self.open_batch
        options = request.options
        is_special = options.steps or options.hidden or options.attempt.repeat
        may_share = not (
            is_special or accepted.has_lists or must_be_alone
        ) and self._replica.has_all(request.payload.vector, request.upto)
        if batch is not None and not (
            may_share
            and batch.admits(request)
            and self._early_write_answers.may_share(request, batch.accepted[0].request)
        ):
            self.mint()
        return may_share

    def begin(self, request: KeyRequest) -> OpenBatch:
        """Return an empty batch for a request; raise ``StorageFull`` without space."""
        committer = self._committer
        # Refuse even deletes: a FLUSHALL would miss keys that this node could not
        # store.
        if committer.falls_behind and (
            committer.is_failing
            or self._primary_order.of(request.options.placement.site).first
            != self._runtime.me
        ):
            means = (committer.commit_error or DiskFull).means
            raise StorageFull(f"{means} and no other replica can be reached")
        payload, unusable = split_payload(self._replica, request.payload)
        wall_us = self._runtime.wall_us()
        self._replica.editor.set_clock_ahead(self._runtime.wall_clock.ahead_us)
        repeat = request.options.attempt.repeat
        return OpenBatch(
            vector=payload.vector,
            lamport=payload.lamport,
            unusable=unusable,
            wall_us=wall_us,
            was_fresh=self._standing.is_fresh,
            first_us=None if repeat is None else repeat.first_us,
        )

    def add(self, batch: OpenBatch, accepted: Accepted) -> bool:
        """Add a write request to a batch; return False if it has nothing to write."""
        if not accepted.values:
            return False
        size = 0
        for key, value, _ in accepted.values:
            self._door.check_key(key)
            size += len(value or b"")
        self._evictor.charge(size, accepted.values)
        self._early_write_answers.before_write(accepted)
        self._committer.reserve(size, writes=len(accepted.values))
        batch.add(accepted, size)
        self.open_batch = batch
        return True

    def mint(self) -> None:
        """Create the versions of the open batch, if any, and answer its requests."""
        batch, self.open_batch = self.open_batch, None
        if batch is None:
            return
        early_answers, requests = self._early_write_answers, batch.accepted
        try:
            seen = early_answers.seen_by(requests[0].request)
            records, last = self._batch_writer.mint(batch, seen)
            if not early_answers.answer_batch(requests, records, fresh=batch.was_fresh):
                self._batch_writer.answer_when_durable(batch, records, last)
        except Exception:
            fail_all(Failure(), batch)
