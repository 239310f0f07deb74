"""
Keeps a late request of a mirror from overwriting newer values at the target.

A shop mirrors its sales to head office, the target, with ``--push sale:``::

    SET sale:1 old    the link sends the change; the request hangs in the network
    SET sale:1 new    the link has dialled again, and head office stores "new"
    5 s later         the first request arrives, and would store "old"

The shop's change feed has nothing more to report, so ``old`` would stay.  Closing the
connection does not help, since a proxy may already have the request.

So the target keeps a record of the mirror's progress, here in the hash
``~link:mirror:shop7:push sale:``.  Each request names the record's ETag, and replaces
the record atomically with the keys.  Around the write of ``new``, the record is::

    before   {"id": "a0970c43c43a5bcf", "since": "c1.BhBzYWxl...wIkHAQA.1o1q..."}
    after    {"id": "c14f297dc79a9a33", "since": "c1.BhBzYWxl...wIkNAQA._xNf..."}

``since`` is the checkpoint in the shop's feed that head office has reached; the mirror
goes on from there after a cut.  ``id`` is random, and new for each write.  The late
request names the ETag from before, so it fails with ``ConditionFailed``, and ``new``
stays.  If two nodes run the link, the same condition refuses the slower one's write.

``Mirror`` and ``LargeValues`` write through ``update`` and ``apply``.  At its start and
after each error, ``Mirror`` calls ``load``, which sees from the ``id`` whether the last
write has arrived.  ``Progress`` in ``calls/mirrors.py`` has all fields of the record.

The case is ``test_a_late_request`` in ``links/test_mirrors.py``.
"""

from __future__ import annotations

from enum import Enum, auto

from msgspec.structs import replace

from twisted_kvs.links.calls.mirrors import (
    ORIGINS_MAX,
    Apply,
    Change,
    Load,
    Progress,
    Stored,
    Update,
    Updated,
)
from twisted_kvs.links.shop.line.upload_room import update_what_fits
from twisted_kvs.links.shop.transfer import Transfer


class Found(Enum):
    """What a mirror finds at its target after an error, or at its start."""

    UNCHANGED = auto()
    LAST_WRITE = auto()
    """Its last write has arrived, although the answer has not."""
    PART_OF_LAST_WRITE = auto()
    """
    Only the first batches of its last write have arrived.  Each batch renews the
    record's ETag, but only the last one changes its ``id``.
    """
    OTHER_RECORD = auto()
    """Another link has written, or the target was restored.  So what the mirror
    remembers about the target may be wrong."""


class MirrorRecord:
    """The record of one mirror.  A write fails if the target has another record."""

    def __init__(self, transfer: Transfer, *, fills: bool) -> None:
        """:param fills: whether keys that have a value stay as they are."""
        self._transfer, self.fills = transfer, fills
        self.stored = Stored([], "")
        self.progress = Progress()
        """The record from which the mirror goes on.  It is empty when a full copy is to
        begin, while ``stored`` still has the target's old record."""
        self.written_at = self.confirmed_at = 0.0
        """When the record was last written, and when it was last seen unchanged."""
        self.may_merge = False
        """Whether the mirror may have written at two sides of a partition of the target
        that has not healed yet."""
        self._last_id = ""

    async def load(self) -> Found:
        """Read the record of the target."""
        transfer, before = self._transfer, self.stored
        self.stored = await transfer.target.ask(Load(transfer.rule))
        self.confirmed_at = transfer.world.now()
        self.may_merge &= self.stored.is_partial
        ids = [record.id for record in self.stored.records]
        if self.stored.etag == before.etag:
            return Found.UNCHANGED
        if ids == [record.id for record in before.records]:
            return Found.PART_OF_LAST_WRITE
        if ids == [self._last_id]:
            return Found.LAST_WRITE
        self.may_merge = self.stored.is_partial
        return Found.OTHER_RECORD

    async def is_unchanged(self) -> bool:
        transfer = self._transfer
        stored = await transfer.target.ask(Load(transfer.rule))
        self.confirmed_at = transfer.world.now()
        self.may_merge &= stored.is_partial
        return stored.etag == self.stored.etag

    async def apply(
        self, changes: list[Change], progress: Progress, *, is_part: bool = False
    ) -> None:
        """Write all changes, or raise the target's refusal."""
        rule, progress = self._transfer.rule, self._with_new_id(progress)
        call = Apply(rule, self.stored, progress, changes, is_part, self.fills)
        self._note_write(await self._transfer.target.ask(call), progress)

    async def update(
        self, changes: list[Change], progress: Progress, *, is_atomic: bool = False
    ) -> Updated:
        """Write the changes that the target takes; a fill writes all or none."""
        if self.fills:
            await self.apply(changes, progress)
            return Updated(self.stored)
        rule, progress = self._transfer.rule, self._with_new_id(progress)
        call = Update(rule, self.stored, progress, changes, is_atomic)
        updated = await update_what_fits(self._transfer.target, call)
        self._note_write(updated.stored, progress)
        return updated

    def _with_new_id(self, progress: Progress) -> Progress:
        transfer = self._transfer
        parts = [transfer.world.new_id()]
        if transfer.rule.starts_at_shop and not self.fills:
            former = [o for one in self.stored.records for o in one.origins if o]
            parts += [*dict.fromkeys([transfer.terms.origin, *former])][:ORIGINS_MAX]
        self._last_id = ".".join(parts)
        return replace(progress, id=self._last_id, has_skipped=False)

    def _note_write(self, stored: Stored, progress: Progress) -> None:
        self.stored, self.progress = Stored(stored.records, stored.etag), progress
        self.written_at = self.confirmed_at = self._transfer.world.now()
