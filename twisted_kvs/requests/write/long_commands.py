"""
Runs the commands of a long step (``execution/long_steps.py``) that may write.  It ends
or restarts the step when this node may no longer write for it, as after a failover.

Rules: R22, repeated requests; R43, pops; R48, ordered keys and ids; R52, long steps.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define
from msgspec import Struct
from msgspec.structs import replace

from twisted_kvs.commands.meter import paced
from twisted_kvs.commands.node_state.step_context import StepContext
from twisted_kvs.core.errors import NotPrimary
from twisted_kvs.core.replica.crdt_editor import CrdtEditor
from twisted_kvs.core.replica.operations.step_snapshot import MustRestart
from twisted_kvs.core.replica.records.writers import Writer
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.accepted import NewValue
from twisted_kvs.requests.execution.long_steps import Interrupted, LongStep
from twisted_kvs.requests.freshness.finished_writes import (
    FinishedWrites,
    MustAskMembers,
)
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.runtime.environment import Runtime

from .batch import OpenBatch, values_of
from .batcher import Batcher
from .owner_writes import OwnerWrites
from .retries import Retries
from .step_contexts import StepContexts


class AlreadyExecuted(Exception):
    """Another try of the request has been executed meanwhile."""


class LongEdits(Struct, frozen=True, kw_only=True):
    """The outcome of a long step's commands, before any version is created."""

    batch: OpenBatch
    context: StepContext
    writer: Writer
    """
    The actor (writer id) of the step's worker, under which the versions are created.
    """
    editor: CrdtEditor
    replies: list[bytes]
    values: list[NewValue]

    @property
    def count(self) -> int:
        """The number of the step's writes."""
        return len(self.values) + len(self.batch.unread)


@define(eq=False, repr=False, slots=False)
class LongCommands:
    """Turns the commands of a long step into replies and values."""

    _runtime: Runtime
    _replica: Replica
    _primary_order: PrimaryOrder
    _retries: Retries
    _batcher: Batcher
    _step_contexts: StepContexts
    _finished_writes: FinishedWrites
    _owner_writes: OwnerWrites

    async def run(self, request: KeyRequest, step: LongStep) -> LongEdits:
        """Run the commands of a request's first step, in slices."""
        replica = self._replica
        step.check_each_slice(self._role_check(request))
        batch = self._batcher.begin(request)
        context = self._step_contexts.of(request, batch)
        writer = replica.writers.spare[step.worker]
        editor = replica.editor.for_long_step(writer.actor)
        if request.conditional:
            batch.first_us = None  # It is unknown which later writes the step reads.
        elif batch.first_us is not None:
            editor = editor.dated(batch.first_us)
        context.writes = replace(context.writes, editor=editor)
        for write in request.writes:
            if write.expects is not None:
                step.snapshot.lock(write.key)
        try:
            replies, edits = await step.run_commands(context)
        except MustAskMembers:
            await self._finished_writes.ask(request)
            raise MustRestart from None

        def values_to_write() -> list[NewValue]:
            batch.classify(paced(edits.items(), step.pause))
            return values_of(paced(edits.items(), step.pause))

        values = await step.run(values_to_write)
        if context.growth:
            self._owner_writes.claim(context.growth, request.options)
        return LongEdits(
            batch=batch,
            context=context,
            writer=writer,
            editor=editor,
            replies=replies,
            values=values,
        )

    def _role_check(self, request: KeyRequest) -> Callable[[], None]:
        """
        Return the check that ends or restarts a step once it may no longer write, for
        example after a failover.
        """
        replica, order = (
            self._replica,
            self._primary_order.of(request.options.placement.site),
        )
        term = order.term
        writers, cuts = replica.writers, replica.cuts.known
        cluster = self._primary_order
        cluster_term = cluster.term if cluster.is_primary else None

        def check() -> None:
            if self._retries.find(request) is not None:
                raise AlreadyExecuted
            # Give up if this node has a successor: once a stopping node has closed its
            # port, no replica can pull its staged writes.
            if cluster.has_successor or (
                request.needs_primary and not (order.is_primary and order.term == term)
            ):
                why = f"{self._runtime.me} is not the primary any more"
                raise Interrupted(NotPrimary(why))
            if replica.writers is not writers or replica.cuts.known != cuts:
                raise MustRestart
            # Restart if this node was also the cluster's primary when the step began,
            # and has lost that role since.
            if cluster_term is not None and not (
                cluster.is_primary and cluster.term == cluster_term
            ):
                raise MustRestart

        return check
