"""
Creates (mints) the versions of a batch, and answers its requests when the batch is
durable.

Rules: R3, write; R20, retired actors; R21, batches; R48, ordered keys and ids;
R52, long steps; R53, majority keys.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TypeAlias

from msgspec.structs import replace

from twisted_kvs.core.causality import Dot, VersionVector, covers, join, leq
from twisted_kvs.core.messages.key_events import EventRecord, NamedEvents
from twisted_kvs.core.messages.requests import (
    CREATED,
    DONE,
    NOTHING_TO_DELETE,
    Executed,
)
from twisted_kvs.core.messages.results import WriteOutcome
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.replica.operations.hidden_siblings import put_hidden
from twisted_kvs.core.replica.operations.long_batch import LongBatch
from twisted_kvs.core.replica.outcomes import Minted
from twisted_kvs.core.replica.records.executed import LONG_BYTES_MAX, shortened
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.settings import LARGE_BYTES
from twisted_kvs.core.versions import Outlines
from twisted_kvs.replication.old_disks import OldDisks
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.requests.accepted import Accepted
from twisted_kvs.requests.in_flight import InFlight
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.requests.second_tries import SecondTries
from twisted_kvs.storage.committer import Committer

from .acks import PendingAcks
from .batch import OpenBatch, fail_all, with_unusable
from .retries import NO_DIGEST

OnMinted: TypeAlias = Callable[[OpenBatch, Mapping[str, Outlines]], None]
"""A hook that is called with each batch whose versions were just created, and with the
siblings that its keys had before."""


@dataclass(eq=False, repr=False)
class BatchWriter:
    """Mints the versions of batches, and answers their requests once durable."""

    replica: Replica
    committer: Committer
    old_disks: OldDisks
    standing: OwnStanding
    pending_acks: PendingAcks
    in_flight: InFlight
    second_tries: SecondTries
    on_minted: OnMinted | None = None

    def mint(
        self, batch: OpenBatch, seen: VersionVector
    ) -> tuple[list[Executed], Minted]:
        """
        Create the versions of a non-empty batch.

        :param seen: the writes that its clients have seen, beyond their payload.
        :returns: the record of each request, and the last write.
        """
        replica, committer = self.replica, self.committer
        first = batch.accepted[0].request
        before: dict[str, Outlines] = {}
        if self.on_minted:
            before = {
                key: replica.antichains.applied(key) for key, _, _ in batch.values
            }
        if batch.edited or batch.renewed:
            self.old_disks.before_changing(batch.values, batch.edited, batch.renewed)
        missed = {key: replica.antichains.applied(key) for key in batch.missed}
        dating = None
        if batch.first_us is not None:
            derived = batch.edited | batch.renewed.keys()
            keys = [key for key, _, _ in batch.values if key not in derived]
            dating = self.second_tries.dating(first, batch.first_us, keys)
        written = replica.put_together(
            batch.values,
            Payload(join(batch.vector, first.upto, seen), batch.lamport),
            wall_us=batch.wall_us,
            renewed=batch.renewed,
            edited=batch.edited,
            # The timestamp of an HTTP write is always the wall clock of its node.
            outranks=first.waits and not first.transfer_s,
            dating=dating,
        )
        committer.correct(batch.size, [one.version for one in written])
        for version in [one.version for one in written] if missed else ():
            # A missing write in its past may be a value that it replaces unseen.
            if version.key in missed and leq(version.past, replica.applied_vv):
                replica.sealed_keys.add_missed_delete(version, missed[version.key])
        records, at, ahead_us = [], 0, replica.editor.clock_ahead_us
        for accepted in batch.accepted:
            versions = written[at : at + len(accepted.values)]
            at += len(versions)
            records.append(
                executed := _executed(
                    accepted, versions, batch.wall_us + ahead_us, ahead_us
                )
            )
            if executed.id:
                replica.executed.add(executed)
        if batch.events is not None:
            self._record_events(batch.events, written[-1].version.dot, len(written))
        if first.options.hidden:
            writers = dating.writers if dating else None
            hidden = put_hidden(replica, written, first.options.hidden, writers)
            committer.expect([one.version for one in hidden])
            written += hidden
        if self.on_minted:
            self.on_minted(batch, before)
        return records, written[-1]

    def apply_long(self, batch: OpenBatch, long: LongBatch) -> None:
        """Apply the versions of a long step, and answer after the commit."""
        replica, committer = self.replica, self.committer
        before: dict[str, Outlines] = {}
        if self.on_minted:
            keys = [*[key for key, _, _ in batch.values], *batch.unread]
            before = {key: long.snapshot.siblings(key) for key in keys}
        batch.long_batch, last = long, long.apply()
        committer.expect(long.versions)
        if batch.events is not None:
            count = len(batch.values) + len(batch.unread)
            self._record_events(batch.events, long.last, count)
        executed = _executed(batch.accepted[0], [last], long.ts, 0)
        if executed.id:
            replica.executed.add(executed)
        if self.on_minted:
            self.on_minted(batch, before)
        self.answer_when_durable(batch, [executed], last)

    def _record_events(self, events: NamedEvents, last: Dot, count: int) -> None:
        """Keep the events of a batch with its ``count`` writes."""
        record = EventRecord(last[0], last[1] - count + 1, last[1], events)
        self.replica.event_records.add_known([record], self.replica.applied_vv)

    def answer_when_durable(
        self, batch: OpenBatch, records: list[Executed], last: Minted
    ) -> None:
        """Answer the requests of a minted batch when it is on disk and replicated."""
        first = batch.accepted[0].request
        is_derived = first.options.steps or batch.edited
        if is_derived and not leq(batch.vector, last.payload.vector):
            # Give the client its payload back: it names missing writes, which the new
            # versions must not replace.
            batch.unusable = join(batch.unusable, batch.vector)
        is_pushed = batch.long_batch is None or bool(batch.long_batch.versions)
        requests: list[KeyRequest] = []
        speculative = 0 if batch.long_batch else len(batch.values)
        for one in batch.accepted:
            requests.append(one.request)
            # Do not push before the commit if the batch has generated ids or uses
            # majority keys: both rely on this node's own disk having the write.
            has_ids = one.makes_ids or one.makes_entry_ids
            if has_ids or one.request.options.placement.majority:
                speculative = 0
        copies = self.pending_acks.confirmed(
            last, requests, is_pushed=is_pushed, speculative=speculative
        )
        copies.addCallbacks(
            self._answer, fail_all, (batch, records, last), errbackArgs=(batch,)
        )

    def _answer(
        self, copies: int, batch: OpenBatch, records: list[Executed], last: Minted
    ) -> None:
        payload = with_unusable(last.payload, batch.unusable)
        fresh = self.standing.is_write_fresh(was_fresh=batch.was_fresh)
        fresh = fresh and not batch.unusable
        is_large = batch.size > LARGE_BYTES
        replica = self.replica
        for accepted, executed in zip(batch.accepted, records, strict=True):
            has_client_id = executed.digest != NO_DIGEST
            if has_client_id and not covers(replica.durable.vv, executed.first):
                # Restore the id, which the rollback has dropped: peers have the write.
                replica.executed.add_forwarded(executed, last.payload.vector)
            outcome = WriteOutcome(
                executed=executed,
                payload=payload,
                fresh=fresh,
                copies=copies,
                replies=accepted.replies,
                list_reads=accepted.list_reads,
            )
            request = accepted.request
            is_short = request.options.copies > copies or accepted.blind_deletes
            if is_short or (is_large and request.transfer_s):
                self.in_flight.run(self._answer_later(accepted, outcome, last))
            else:
                accepted.result.callback(outcome)

    async def _answer_later(
        self, accepted: Accepted, outcome: WriteOutcome, last: Minted
    ) -> None:
        # The body of a 404 has no payload.  So the client's next write replaces the
        # tombstone of a missing key only at a replica that has it.
        is_blind = accepted.blind_deletes > 0
        copies = await self.pending_acks.copies(
            accepted.request, last.version.dot, briefly_all=is_blind
        )
        fresh = outcome.fresh and self.standing.is_write_fresh(was_fresh=True)
        accepted.result.callback(replace(outcome, copies=copies, fresh=fresh))


def _executed(
    accepted: Accepted, written: list[Minted], ts: int, ahead_us: int
) -> Executed:
    """
    Return the record of an executed write request, from which it and its retries are
    answered.
    """
    request, first = accepted.request, written[0].version
    request_id, dot = request.options.id, (first.actor, first.counter)
    if request.options.steps:
        # The reply of a script or a pop may be the only copy of a job.
        may_be_job = request.conditional
        replies = shortened(accepted.replies, LONG_BYTES_MAX if may_be_job else 0)
        statuses, reads = [DONE] * len(written), accepted.list_reads
        return Executed(request_id, accepted.digest, dot, ts, statuses, replies, reads)
    # The versions are in the order of the writes.
    statuses, at, count = [], 0, len(written) - accepted.blind_deletes
    for write in request.writes:
        if at < count and written[at].version.key == write.key:
            is_new = written[at].created and write.value is not None
            statuses.append(CREATED if is_new else DONE)
            at += 1
        else:
            statuses.append(DONE if write.checks_only else NOTHING_TO_DELETE)
    return Executed(
        request_id, accepted.digest, dot, first.ts, statuses, ahead_us=ahead_us
    )
