"""
Creates the versions of a long step's writes in slices, and applies them in one turn, so
that no client sees only some of them.  ``execution/long_steps.py`` explains long steps.

Rules: R44, blocked clients; R49, late elements; R52, long steps.
"""

from __future__ import annotations

from collections.abc import Awaitable

from attrs import define
from twisted.internet.defer import DeferredList

from twisted_kvs.commands.node_state.step_context import UnreadValue
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.messages.results import Result
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.replica.operations.long_batch import LongBatch
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.settings import LARGE_BYTES
from twisted_kvs.core.values import DAMAGED
from twisted_kvs.eviction.evictor import Evictor
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.accepted import Accepted, NewValue
from twisted_kvs.requests.execution.long_steps import LongStep
from twisted_kvs.requests.queues.blocked_pops import BlockedPopServer
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer

from .acks import POLL_MAX_S
from .batch_writer import BatchWriter
from .executor import WriteExecutor
from .long_commands import LongEdits
from .staged_copies import StagedCopies

_PREFETCHED_KEYS = 50


@define(eq=False, repr=False, slots=False)
class LongBatches:
    """Stores the writes of long steps."""

    _runtime: Runtime
    _replica: Replica
    _committer: Committer
    _primary_order: PrimaryOrder
    _evictor: Evictor
    _executor: WriteExecutor
    _batch_writer: BatchWriter
    _pop_server: BlockedPopServer
    _staged_copies: StagedCopies

    async def store(
        self, request: KeyRequest, step: LongStep, edits: LongEdits, *, is_staged: bool
    ) -> Awaitable[Result]:
        """
        Write a step's values, and return an awaitable for its result.

        :param is_staged: whether the versions are stored in parts.
        """
        batch, context, values = edits.batch, edits.context, edits.values
        payload, editor = Payload(batch.vector, batch.lamport), edits.editor
        versions = LongBatch(
            self._replica, step.snapshot, edits.writer, editor, payload
        )
        try:
            if edits.count:
                await self._mint(step, versions, edits, is_staged=is_staged)

            def add(accepted: Accepted) -> bool:
                accepted.replies, accepted.values = edits.replies, values
                if context.list_reads is not None:
                    context.list_reads.end_step()
                accepted.record_list_reads(context.list_reads)
                if edits.count:
                    batch.accepted, batch.values = [accepted], values
                    self._batch_writer.apply_long(batch, versions)
                    # Wake blocked clients now, so that no other pop overtakes them.
                    self._pop_server.wake_all()
                return bool(edits.count)

            answer = self._executor.execute_as(request, add)
        finally:
            versions.drop()
            self._committer.kick()
        step.snapshot.unlock()
        # Catch a failure now, or it would be unhandled if the node ended during the
        # wait.
        outcome = DeferredList([answer], consumeErrors=True)
        # Keep the step running until its writes are on disk.  While it runs, this node
        # holds compaction back, which could drop a concurrent delete of their keys.
        await self._committer.drained()
        answer = outcome.addCallback(lambda results: results[0][1])
        return self._staged_copies.wait(answer, batch) if is_staged else answer

    async def _mint(
        self, step: LongStep, versions: LongBatch, edits: LongEdits, *, is_staged: bool
    ) -> None:
        """Create the versions of a long step's writes, ready to be applied."""
        batch, values = edits.batch, edits.values
        replica, committer = self._replica, self._committer
        old_disks = self._batch_writer.old_disks
        keys = [*[key for key, _, _ in values], *batch.unread]
        for key in () if step.snapshot.had_all else keys:
            await step.wait_for_time()
            versions.follow(key)
        ts = self._runtime.wall_clock.own_us()
        versions.begin(len(keys), ts=ts, staged=is_staged, first_us=batch.first_us)
        self._evictor.charge(batch.size, values)
        commit, part_max = 0, 2 * self._runtime.settings.fold_versions
        for at, key in enumerate(keys):
            await step.wait_for_time()
            if at % _PREFETCHED_KEYS == 0:
                replica.antichains.prepare(keys[at : at + _PREFETCHED_KEYS])
            if at < len(values):
                write = values[at]
            else:
                write = _renewal(step, batch.unread[key])
                self._evictor.charge(0, [write])  # The key may get its first TTL.
            old_disks.before_changing([write], batch.edited, batch.renewed)
            versions.mint(write, batch.renewed, batch.edited)
            is_full = len(versions.versions) >= part_max or versions.size > LARGE_BYTES
            if is_staged and (is_full or at == len(keys) - 1):
                await committer.durable(commit)
                await step.wait(0)
                await step.wait_for_keys([one.key for one in versions.versions])
                commit = versions.store()
                committer.kick()
        if is_staged:
            await committer.durable(commit)
            await step.wait(0)
            # Wait during a handover, or the successor might never catch up.  The
            # successor will run the step itself.
            while self._primary_order.is_handing_over:
                await step.wait(POLL_MAX_S)
        await step.wait_for_keys([one.key for one in versions.versions])


def _renewal(step: LongStep, renewed: UnreadValue) -> NewValue:
    """Return the write of a new TTL, with the value that it keeps."""
    version = step.snapshot.load(renewed.shown)
    if version.value == DAMAGED:
        raise ValueDamaged("a value is damaged on the disk of this node")
    return version.key, version.value, renewed.expires
