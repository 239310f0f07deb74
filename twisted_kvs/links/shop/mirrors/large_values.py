"""
Keeps a mirror from sending a whole large value for each change of one item.

Head office has the hash ``price:all`` with 3,000 fields, which a shop mirrors.  It runs
``HSET price:all f7 new``.  If the change feed carried the key's new value, as it does
for small keys, all fields would cross a slow line again, and delay all other keys.

So the mirror sends a patch: all items in one span, which is a range of the hashes of
their names.  Here that is the stored page with ``f7``, at most 64 fields.

Patches alone are not enough.  ``RENAME next price:all`` writes all pages, so all fields
would travel, even if only two differ.  The feed's patches are enough only while the
collection keeps its shape, an id that changes when the collection is replaced
(``commands/patches.py``).  So a large value arrives in one of three ways:

- Patches, if the mirror knows the shape.  Spans that wait for a patch are dirty.
- A comparison of digests, if the target has the collection but the shape is unknown,
  as after a restart or that ``RENAME``.  It marks the spans that differ as dirty.
  They are patched in place, so readers may see a mix of the old and the new hash.
- A copy, if the target lacks the value, most of the first compared ranges differ, or
  it has no shape, as a list.  The copy is built under a hidden name, part by part, and
  then renamed, so it appears at once.  Without room for it, a collection is patched.

The mirror's record lists the value in ``Progress.large`` until it has arrived.
``Mirror`` calls ``take`` for each large value in the feed, and ``step`` between two
pages of the feed.  This module does no I/O.

Invariant: if the mirror knows the shape of a collection, the target has that collection
as of the feed's checkpoint.  The exceptions are its dirty spans, the spans that a
comparison has not reached, and the items that the target has refused.  Shapes and spans
are only in memory.

The cases are ``test_each_kind_of_change``, ``test_a_hash_replaced_by_a_similar_one``
and ``test_a_replaced_hash_appears_at_once`` in ``tests/links/test_patches.py``.  See
``docs/reference/links.md#large-values``.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace

from twisted_kvs.core.errors import BadRequest, CapReached, StorageFull, TooLarge
from twisted_kvs.core.pages.paths import POSITIONS, Span, merged_spans, spans_from
from twisted_kvs.links.calls.checks import CompareRanges, ListRanges
from twisted_kvs.links.calls.mirrors import (
    NEVER,
    NO_JSON,
    AskRoom,
    Change,
    FindMissing,
    Part,
    Publish,
    ReadItems,
    ReadKeys,
    ReadPart,
    Updated,
)
from twisted_kvs.links.shop.transfer import Transfer, retry_after_s

from .record import Found, MirrorRecord
from .wanted_keys import Want, WantedKeys

RECOPY_DELAY_FACTOR, REFUSED_RETRY_S, REPLACED_RETRY_S = 3, 60.0, 1.0
"""The delay before a large value is tried again: ``RECOPY_DELAY_FACTOR`` times the
duration of its last copy; at least ``REFUSED_RETRY_S`` if the target has refused it;
or ``REPLACED_RETRY_S`` while the feed has yet to report that it was replaced."""
SHAPES_MAX, DIRTY_MAX = 10_000, 20_000
"""How many shapes a mirror remembers, and how many dirty spans of one collection."""
PATCH_SPANS_MAX = 200
"""How many spans one call asks for.  A comparison pauses while more are dirty."""
FILL_RETRY_MAX_S = 300.0
"""The longest wait of a value that the target of a fill has refused."""
_RANGE_BYTES = 20
"""About what the comparison of one range costs on the line."""
_NO_ROOM = CapReached, StorageFull
_REFUSALS = BadRequest, TooLarge, *_NO_ROOM


class _Copy(NamedTuple):
    """How far the copy of a large value has come."""

    change: Change
    began: float
    cursor: str = "0"
    offset: int = 0
    size: int = 0
    etags: frozenset[str] = frozenset()
    """The ETags that the value had when its parts were read."""
    shapes: frozenset[str] = frozenset()

    def after(self, part: Part) -> _Copy:
        return self._replace(
            cursor=part.cursor,
            offset=part.offset,
            size=self.size + sum(len(change.write) for change in part.changes),
            etags=self.etags | {part.etag},
            shapes=self.shapes | {part.shape},
        )

    @property
    def is_complete(self) -> bool:
        return bool(self.etags) and self.cursor == "0"

    @property
    def is_mixed(self) -> bool:
        """Whether the value has changed during the copy."""
        return len(self.etags) > 1 or "" in self.etags

    @property
    def shape(self) -> str:
        """The shape that the value has kept during the copy; else empty."""
        return min(self.shapes) if len(self.shapes) == 1 else ""


@dataclass
class _Comparison:
    """How far the comparison of a large value has come."""

    change: Change
    may_copy: bool
    """Whether to copy the value instead, if most of its first ranges differ."""
    after: str = ""


class LargeValues:
    """The large values of one mirror."""

    def __init__(
        self, transfer: Transfer, record: MirrorRecord, wanted: WantedKeys
    ) -> None:
        self._transfer, self._record, self._wanted = transfer, record, wanted
        self.clear()

    def clear(self) -> None:
        """Forget all shapes, spans and copies, as when the target may have changed."""
        self.suspects: set[str] = set()
        """The values that only wait for a check to compare them."""
        self.stuck_reason = ""
        """Why the target of a fill has refused a value."""
        self._shapes: dict[str, str] = {}
        self._dirty: dict[str, list[Span]] = {}
        self._comparison: _Comparison | None = None
        self._copy: _Copy | None = None
        self._unconfirmed_copy: _Copy | None = None
        """The copy with the part that is on its way to the target."""
        self._is_copy_outdated = False
        """Whether the feed has reported the value since its copy began."""
        self._retry_at: dict[str, float] = {}
        self._discarded_names: set[str] = set()
        """The values whose last copy was given up, since they were replaced or their
        parts were lost.  The next copy is published in any case, or a busy value would
        never arrive."""
        self._refused_copies: dict[str, tuple[Want, str]] = {}
        """The collections that are patched, because there was no room for a copy."""
        self._retry_bytes = Counter[str]()
        """For each waiting collection: the bytes of its compared ranges and refused
        patches, which another try would send again."""

    def resume(self, found: Found) -> None:
        """After an error, keep only the state that agrees with the target's record."""
        if found is Found.OTHER_RECORD:
            self.clear()
        elif self._unconfirmed_copy and found is not Found.UNCHANGED:
            has_arrived = found is Found.LAST_WRITE
            self._copy = self._unconfirmed_copy if has_arrived else None
        self._unconfirmed_copy = None

    def forget(self, name: str) -> None:
        """Forget the shape and the spans of one value, and end its comparison."""
        self._shapes.pop(name, None)
        self._dirty.pop(name, None)
        self._refused_copies.pop(name, None)
        self._retry_bytes.pop(name, None)
        self.suspects.discard(name)
        if self._comparison and self._comparison.change.name == name:
            self._comparison = None
        if self._copy and self._copy.change.name == name:
            self._is_copy_outdated = True

    def take(self, change: Change, waiting: dict[str, Change]) -> bool:
        """
        Take the change of a large value from the feed.  Return True if it is a patch
        that can be written as it is; else note it for later.

        :param waiting: ``Progress.large`` of the next record.
        """
        name = change.name
        is_patch = bool(change.shape) and self._shapes.get(name) == change.shape
        header = replace(change, spans=[], items=NO_JSON)
        self._wanted.note_change(name)
        # Write the patch even while other spans are dirty: a busy collection may change
        # faster than its spans can be fetched.
        if is_patch and change.items and name not in self._refused_copies:
            if name in waiting:
                waiting[name] = header
            return True
        self.suspects.discard(name)
        dirty = merged_spans([*self._dirty.get(name, ()), *change.spans])
        if is_patch and len(dirty) <= DIRTY_MAX:
            self._dirty[name] = dirty
        else:
            self.forget(name)
        if is_patch or name in waiting or name not in self._wanted.blocked:
            waiting[name] = header
        return False

    def note_refusals(self, updated: Updated) -> None:
        """Add the keys that the target has left out of an update to the wanted keys."""
        for name, need in updated.refused.items():
            want = Want(need, need)
            if name in self._shapes:  # Another try compares and patches all of it.
                need = max(need, self._retry_bytes[name])
                want = self._want(need, need)
            self._wanted.refuse(name, want, updated.reason)
        for name in updated.unpatched:
            if refusal := self._refused_copies.get(name):
                self._wanted.refuse(name, *refusal)
            else:
                self._wanted.add(name, Want())
            self.forget(name)

    def _want(self, need: int, size: int) -> Want:
        """:param size: how many bytes of the refused value were sent in vain."""
        return Want(need, size, not_before=self._transfer.world.now() + REFUSED_RETRY_S)

    @property
    def next_at(self) -> float:
        """When ``step`` next has work to do."""
        if self._copy or self._comparison:
            return -math.inf
        waiting = self._record.progress.large
        return min(
            (self._retry_at.get(n, -math.inf) for n in waiting), default=math.inf
        )

    async def step(self) -> None:
        """Move one part of one large value."""
        if change := self._next_value():
            await self._move(change)
        self.suspects.intersection_update(self._record.progress.large)

    async def _move(self, change: Change) -> None:
        name = change.name
        if not (self._copy or self._comparison or name in self._shapes):
            await self._begin(change)
        if self._comparison and len(self._dirty.get(name, ())) < PATCH_SPANS_MAX:
            await self._compare(self._comparison)
        if self._copy:
            await self._continue_copy(self._copy)
        elif name in self._shapes and (self._dirty.get(name) or not self._comparison):
            await self._patch(self._record.progress.large[name])

    def _next_value(self) -> Change | None:
        waiting, now = self._record.progress.large, self._transfer.world.now()
        self._retry_at = {name: at for name, at in self._retry_at.items() if at > now}
        self._discarded_names.intersection_update(waiting)
        if not waiting:
            self.stuck_reason = ""
        if self._copy and self._copy.change.name not in waiting:
            self._copy = None
        if self._comparison and self._comparison.change.name not in waiting:
            self.forget(self._comparison.change.name)
        if current := self._copy or self._comparison:
            return waiting[current.change.name]
        return next((c for n, c in waiting.items() if n not in self._retry_at), None)

    def _waiting_after(self, name: str, *, has_arrived: bool) -> dict[str, Change]:
        """Return ``Progress.large`` without a value, or with it in the last place."""
        waiting = dict(self._record.progress.large)
        change = waiting.pop(name)
        return waiting if has_arrived else waiting | {name: change}

    async def _begin(self, change: Change) -> None:
        transfer, name = self._transfer, change.name
        if not self._record.fills and (change.shape or name in self.suspects):
            call = FindMissing(transfer.rule, "", [name])
            if not (await transfer.target.ask(call)).names:
                self._begin_comparison(change, may_copy=True)
                return
        if name in self.suspects:
            await self._count_repair(name)
        self._begin_copy(change)

    # Comparisons and patches.

    def _learn_shape(self, name: str, shape: str) -> None:
        if shape and not self._record.fills:
            if len(self._shapes) >= SHAPES_MAX:
                self.forget(next(iter(self._shapes)))
            self._shapes[name] = shape

    def _begin_comparison(self, change: Change, *, may_copy: bool) -> None:
        # From now on the feed's spans become dirty, so a busy collection catches up.
        self._learn_shape(change.name, change.shape)
        self._comparison = _Comparison(change, may_copy)

    async def _compare(self, comparison: _Comparison) -> None:
        transfer, change, after = self._transfer, comparison.change, comparison.after
        listing = ListRanges(transfer.rule, after, change, self._record.progress.since)
        found = await transfer.source.ask(listing)
        if found.shape != change.shape:
            self._wait_for_feed(change.name)
            return
        call = CompareRanges(transfer.rule, after, found.ranges, change)
        differing = await transfer.target.ask(call)
        self._retry_bytes[change.name] += _RANGE_BYTES * len(found.ranges)
        if differing and change.name in self.suspects:
            await self._count_repair(change.name)
        is_replaced = not after and 2 * len(differing) > len(found.ranges)
        if differing and (not change.shape or (is_replaced and comparison.may_copy)):
            self.forget(change.name)
            self._begin_copy(self._record.progress.large[change.name])
            return
        ends = [int(one.last) + 1 if one.last else POSITIONS for one in found.ranges]
        starts = [int(after) + 1 if after else 0, *ends]
        if differing:
            spans = [(starts[index], ends[index]) for index in differing]
            self._dirty[change.name] = merged_spans(
                [*self._dirty.get(change.name, ()), *spans]
            )
        if last := found.ranges[-1].last:
            comparison.after = last
            return
        self._comparison = None
        if not change.shape:
            self.forget(change.name)
            waiting = self._waiting_after(change.name, has_arrived=True)
            await self._record.apply([], replace(self._record.progress, large=waiting))

    def suspect(self, names: set[str]) -> None:
        """Mark large values that a check must still compare item by item."""
        self.suspects |= names

    async def _count_repair(self, name: str) -> None:
        transfer = self._transfer
        call = ReadKeys(transfer.rule, transfer.checkpoint, [name])
        if not (await transfer.source.ask(call)).changing:
            transfer.count_repair()
        self.suspects.discard(name)

    def _wait_for_feed(self, name: str) -> None:
        self.forget(name)
        self._retry_at[name] = self._transfer.world.now() + REPLACED_RETRY_S

    async def _patch(self, change: Change) -> None:
        transfer, name, progress = self._transfer, change.name, self._record.progress
        dirty = self._dirty.get(name, [])
        asked = replace(change, spans=dirty[:PATCH_SPANS_MAX])
        call = ReadItems(
            transfer.rule, progress.since, asked, transfer.terms.batch_bytes
        )
        if (patch := await transfer.source.ask(call)) is None:
            self._wait_for_feed(name)
            return
        dirty = spans_from(dirty, patch.spans[-1][1]) if patch.spans else dirty
        has_arrived = not (dirty or self._comparison)
        waiting = self._waiting_after(name, has_arrived=has_arrived)
        updated = await self._record.update([patch], replace(progress, large=waiting))
        self._dirty[name] = dirty
        self._retry_bytes[name] += len(patch.items) * (name in updated.refused)
        self.note_refusals(updated)
        if has_arrived:
            self._dirty.pop(name, None)
            self._retry_bytes.pop(name, None)
            self._refused_copies.pop(name, None)
        elif name in updated.unpatched:
            waiting = self._waiting_after(name, has_arrived=True)
            await self._record.apply([], replace(progress, large=waiting))

    # Copies.

    def _begin_copy(self, change: Change) -> None:
        self._copy = _Copy(change, self._transfer.world.now())
        self._is_copy_outdated = False

    async def _continue_copy(self, copy: _Copy) -> None:
        """Copy one part of a large value, and publish the value after the last."""
        transfer, record = self._transfer, self._record
        if copy.is_complete:  # An error has come after the last part.
            try:
                await self._publish(copy)
            except _REFUSALS:  # The value may have been published already.
                self._copy = None
            return
        since = record.progress.since
        call = ReadPart(transfer.rule, since, copy.change, copy.cursor, copy.offset)
        if (part := await transfer.source.ask(call)) is None:
            await self._end_copy(copy._replace(shapes=frozenset()), [])  # It is gone.
            return
        if record.fills:  # No patches will follow a mixed copy.
            part = replace(part, shape="")
        is_whole = not copy.offset and part.cursor == "0" and len(part.changes) == 1
        copy = copy.after(part)
        try:
            if is_whole:
                await self._end_copy(copy, part.changes)
                return
            self._unconfirmed_copy = copy
            await record.apply(part.changes, record.progress, is_part=True)
            self._copy, self._unconfirmed_copy = copy, None
            if copy.is_complete:
                await self._publish(copy)
        except _REFUSALS as error:
            await self._give_up_copy(copy, error)

    async def _publish(self, copy: _Copy) -> None:
        transfer, record, name = self._transfer, self._record, copy.change.name
        if copy.is_mixed and not copy.shape and name not in self._discarded_names:
            self._discarded_names.add(name)
            self._pause_after(copy)
            return
        if copy.offset:
            call = Publish(transfer.rule, record.stored.etag, name, record.fills)
            await transfer.target.ask(call)
        await self._end_copy(copy, [])

    async def _end_copy(self, copy: _Copy, whole: list[Change]) -> None:
        """:param whole: the value, if it has only one part."""
        record, name = self._record, copy.change.name
        has_arrived = not (self._is_copy_outdated or (copy.is_mixed and copy.shape))
        waiting = self._waiting_after(name, has_arrived=has_arrived)
        await record.apply(whole, replace(record.progress, large=waiting))
        self._discarded_names.discard(name)
        self.stuck_reason = ""
        if not copy.shape:
            self._pause_after(copy)
            return
        self._copy = None
        if has_arrived:
            self._learn_shape(name, copy.shape)
        elif waiting[name].shape == copy.shape:
            self._begin_comparison(waiting[name], may_copy=False)

    def _pause_after(self, copy: _Copy) -> None:
        now, self._copy = self._transfer.world.now(), None
        self._retry_at[copy.change.name] = now + RECOPY_DELAY_FACTOR * (
            now - copy.began
        )

    async def _give_up_copy(self, copy: _Copy, error: Exception) -> None:
        transfer, record, name = self._transfer, self._record, copy.change.name
        self._copy = self._unconfirmed_copy = None
        # Delete the parts, so that they do not keep the target at its cap.
        await record.apply([Change(name)], record.progress, is_part=True)
        if isinstance(error, BadRequest) and name not in self._discarded_names:
            # The parts may be gone: they expire with the TTL that the value had first.
            self._discarded_names.add(name)
            self._pause_after(copy)
            return
        change, need = record.progress.large[name], NEVER
        if isinstance(error, _NO_ROOM) and not record.fills:
            # The size of the value is unknown.  Demand a quarter more room than there
            # is, so that all tries together cost only a few times as much as the last.
            room = (await transfer.target.ask(AskRoom(transfer.rule))).bytes
            need = min(room + room // 4 + 1, NEVER - 1)
        want = self._want(need, copy.size)._replace(has_changed=self._is_copy_outdated)
        reason = f"{transfer.rule.name}{name:.200}: {error}"
        if record.fills:
            wait_s = min(retry_after_s(copy.size), FILL_RETRY_MAX_S)
            resend_at = transfer.world.now() + wait_s
            self._retry_at[name] = max(want.not_before, resend_at)
            self.stuck_reason = reason
        elif need < NEVER and change.shape:
            # Patches need no second copy, and those that remove items need no room.
            self._begin_comparison(change, may_copy=False)
            self._refused_copies[name] = want, reason
        else:
            self._wanted.refuse(name, want, reason)
            waiting = self._waiting_after(name, has_arrived=True)
            await record.apply([], replace(record.progress, large=waiting))
