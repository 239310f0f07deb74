"""
Checks and batches the writes that a request names itself: those of a PUT, a DELETE, a
batch, or plain Redis SETs.  Steps make the same checks while their commands run.

Rules: R3, write; R9, delete; R42, sequences and rows; R45, eviction; R52, long steps.
"""

from __future__ import annotations

from attrs import define

from twisted_kvs.commands.list_chunks import write_chunks
from twisted_kvs.core.errors import KeyLocked, KVSError, StorageFull, TooLarge
from twisted_kvs.core.gc.usage import readable_bytes, value_bytes
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.eviction.evictor import Evictor
from twisted_kvs.requests.accepted import Accepted
from twisted_kvs.requests.execution.long_steps import LongSteps
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.runtime.environment import Runtime

from .batch import values_of
from .batcher import Batcher
from .deletes import Deletes
from .owner_writes import OwnerWrites
from .replaced_values import load_replaced
from .step_contexts import StepContexts


@define(eq=False, repr=False, slots=False)
class PlainWrites:
    """Turns ``KeyRequest.writes`` into the values of a batch."""

    _runtime: Runtime
    _replica: Replica
    _evictor: Evictor
    _long_steps: LongSteps
    _step_contexts: StepContexts
    _deletes: Deletes
    _owner_writes: OwnerWrites
    _batcher: Batcher

    def __attrs_post_init__(self) -> None:
        self._rules = self._runtime.key_rules

    def load_replaced(self, request: KeyRequest) -> KVSError | None:
        """
        Load what a request's writes and conditions need of the values that they
        replace; return the error if that is too much.

        :raises LoadsReplaced: if the request must try again, to load the rest.
        """
        try:
            load_replaced(self._replica.antichains, request.writes)
        except TooLarge as error:
            return error
        return None

    def refusal(self, request: KeyRequest) -> KVSError | None:
        """
        Return the error for a write to a key of the owner, or one without room.

        :raises StorageFull: if the disk is full, and another replica may have room.
        """
        if self._rules.has_owned_keys and (forbidden := self._check_owner(request)):
            return forbidden
        may_add = self._evictor.refuses and any(one.value for one in request.writes)
        if may_add and (full := self._evictor.refusal()) and self._grows_data(request):
            if isinstance(full, StorageFull) and not request.needs_primary:
                raise full
            return full
        return None

    def _check_owner(self, request: KeyRequest) -> KVSError | None:
        """Return the error for a write to an owned key; steps check this later."""
        if request.options.steps or request.options.owner.is_owner:
            return None
        for write in request.writes:
            if not write.checks_only and (
                error := self._rules.owned.refusal(write.key)
            ):
                # A proxy lacks the owner's records, and may have sent the SETs of
                # several clients.  Refuse them as for a locked key, so that it resends
                # them as steps.
                is_shared = request.is_forwarded and request.is_plain_set
                return KeyLocked(str(error)) if is_shared else error
        return None

    def _grows_data(self, request: KeyRequest) -> bool:
        """Whether the writes of a request take more space than they free."""
        if request.options.owner.leaves_room:
            return False  # ``Room`` decides, once the chunks are in stored form.
        applied = self._replica.antichains.applied
        wall_us, is_state = self._runtime.wall_us(), self._rules.owner.is_state
        growths = (
            value_bytes(write.key, len(write.value or b""))
            - readable_bytes(applied(write.key), wall_us)
            for write in request.writes
            if not write.checks_only
            and not (request.options.owner.is_owner and is_state(write.key))
        )
        return request.has_lists or sum(growths) > 0

    def add(self, accepted: Accepted) -> bool:
        """Add the writes of a request to a batch; return whether it has any."""
        request, values = accepted.request, accepted.values
        batch = self._batcher.open_batch or self._batcher.begin(request)
        # Only Redis commands and writes that need the primary respect the locks of long
        # steps.  A large HTTP request also has ``waits`` set, but is neither.
        if self._long_steps.running and (
            request.needs_primary or (request.waits and not request.transfer_s)
        ):
            for write in request.writes:
                if not write.checks_only:
                    self._long_steps.check_unlocked(write.key)
        missing: list[str] = []
        for write in request.writes:
            if write.value is not None or self._deletes.finds_value(write, request):
                values.append((write.key, write.value, write.expires_at(batch.wall_us)))
            elif not write.checks_only:
                missing.append(write.key)
        if accepted.has_lists:
            edits = write_chunks(self._step_contexts.of(request, batch), values)
            # The rows come last: the answer numbers the versions by the writes.
            merged = {key: (value, expires) for key, value, expires in values}
            merged |= {
                key: (value, end) for key, value, end in values_of(edits.items())
            }
            accepted.values = [(key, *held) for key, held in merged.items()]
            batch.classify(edits.items())
        if missing and self._deletes.is_blind(request):
            accepted.values += [(key, None, 0) for key in missing]
            accepted.blind_deletes = len(missing)
        if accepted.is_from_owner:
            self._owner_writes.claim_values(accepted, batch)
        return self._batcher.add(batch, accepted)
