"""
Keeps the keys of a prefix at the target equal to those at the source, without I/O.

The source's change feed contains small values in full.  A large value is copied in
parts between the reads of the feed, so that it delays no other key.  If the feed
resets, the mirror writes all keys over the old keys, and then deletes the keys that the
source no longer has.

Invariants: the target has each change up to the checkpoint in its record, except for
the large values and the deletes that the record marks as pending.  Nothing is written
or deleted unless the source has all writes of that checkpoint, or an operator has
chosen to go on.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import closing
from dataclasses import dataclass, field

from msgspec.structs import replace

from twisted_kvs.core.errors import (
    BadRequest,
    CapReached,
    ConditionFailed,
    TooLarge,
    WritesMissing,
)

from .calls.ends import Feed
from .calls.mirrors import (
    Apply,
    Change,
    FindMissing,
    ListNames,
    Load,
    Page,
    Progress,
    Publish,
    ReadPart,
    Stored,
)
from .calls.reports import Choice, Hold
from .transfer import Transfer

KEYS_MAX, BYTES_MAX, PAGES_MAX = 499, 2**20, 16
"""Changes are applied together when the feed has caught up, or at one of these limits.
``KEYS_MAX`` leaves room for the record in one batch of writes."""
LARGE_MAX = 100
"""The feed pauses while more large values than this wait; this bounds the record."""
SEEN_MAX = 100_000
"""How many names a mirror remembers after a reset of the feed.  The search for obsolete
keys need not ask the source about these names."""
RECOPY_DELAY_FACTOR, REFUSED_RETRY_S = 3, 60.0
"""The delay before a large value is copied again: ``RECOPY_DELAY_FACTOR`` times the
duration of its last copy, or ``REFUSED_RETRY_S`` if the target has refused the
value."""
IDLE_S = {"pull": 5.0, "push": 300.0}
"""An idle mirror checks or writes its record this often, to notice a restore or a merge
at the target.  A ``--push`` mirror checks seldom, since head office is the target of
all its shops."""
EXAMPLES_MAX = 5


@dataclass
class _Copy:
    """The large value that is being copied."""

    change: Change
    began: float
    cursor: str = "0"
    offset: int = 0
    etags: set[str] = field(default_factory=set)
    """The ETag that the value had when each part was read."""

    @property
    def is_mixed(self) -> bool:
        """Whether the value has changed during the copy."""
        return len(self.etags) > 1 or "" in self.etags


@dataclass(eq=False)
class Mirror(Transfer):
    """Carries out ``--pull`` or ``--push``."""

    fills: bool = False
    """Whether the mirror only adds the keys that the target lacks, and then ends."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self._stored, self._record = Stored([], ""), Progress()
        self._stored_at = self._checked_at = 0.0
        self._is_live = False
        self._seen_at_source: set[str] = set()
        self._copy: _Copy | None = None
        self._recopy_at: dict[str, float] = {}
        """The earliest time for the next copy of each large value."""
        self._discarded_names: set[str] = set()
        """The large values that changed during their last copy.  The next copy is
        published in any case, or a busy value would never arrive."""
        self._reverse_mirror: Mirror | None = None

    async def run(self, choices: Mapping[str, Choice]) -> None:
        self._stored = await self.target.ask(Load(self.rule))
        self._copy, self._is_live, self._checked_at = None, False, self.world.now()
        if not self.fills:
            self._record = await self._starting_record(choices)
            self._seen_at_source = set()
        with closing(feed := await self._follow(self._record.since)):
            while not (self.fills and self.busy_since is None):
                await self._copy_next(feed)
                record = self._record
                has_more = bool(record.large) or record.sweep is not None
                self.waiting = len(record.large)
                self._advance(is_done=self._is_live and not has_more)

    async def _starting_record(self, choices: Mapping[str, Choice]) -> Progress:
        """Return the record to continue from; an empty record copies all keys."""
        records = self._stored.records
        self._set_hold_id(record.id for record in records)
        if choice := choices.get(self.hold_id):
            if choice == "fill" and self.rule.starts_at_shop:
                await self._fill_source()
        elif len(records) == 1:
            return records[0]
        elif records:
            # Copy all keys again: both sides of a partition have written them, and
            # CRDTs have added up.
            for record in records:
                await self.source.ask(FindMissing(self.rule, record.since, []))
        else:
            async for _ in self._names():
                raise WritesMissing(
                    f"{self.target_role} has keys with this prefix, but no record that "
                    "the link has written them"
                )
        return Progress()

    async def _fill_source(self) -> None:
        # Reuse the reverse mirror, so that an outage does not restart the fill.
        self._reverse_mirror = self._reverse_mirror or Mirror(
            self.rule, self.target, self.source, self.world, self.terms, fills=True
        )
        try:
            await self._reverse_mirror.run({})
        except WritesMissing:
            self._reverse_mirror = None
            raise
        self._reverse_mirror = None

    async def _names(self) -> AsyncIterator[list[str]]:
        cursor: str | None = ""
        while cursor is not None:
            page = await self.target.ask(ListNames(self.rule, cursor))
            cursor = page.next
            if page.names:
                yield page.names

    async def assess(self) -> Hold:
        count, deletes, examples = 0, 0, list[str]()
        async for names in self._names():
            missing = (await self.source.ask(FindMissing(self.rule, "", names))).names
            count, deletes = count + len(names), deletes + len(missing)
            examples += [self.rule.name + name[:200] for name in missing[:EXAMPLES_MAX]]
        return Hold(
            self.hold_id,
            deletes=deletes,
            replaces=count - deletes,
            examples=examples[:EXAMPLES_MAX],
        )

    async def _copy_next(self, feed: Feed) -> None:
        """Apply new changes, copy a part of a large value, and delete obsolete keys."""
        large, now = self._record.large, self.world.now()
        self._recopy_at = {name: at for name, at in self._recopy_at.items() if at > now}
        idle_s = self._checked_at + IDLE_S[self.rule.kind] - now
        waits_s = [
            max(idle_s, 0),
            *(self._recopy_at.get(name, now) - now for name in large),
        ]
        if self._copy or (self._is_live and self._record.sweep is not None):
            waits_s.append(0)
        wait_s = min(waits_s)
        if (len(large) <= LARGE_MAX or wait_s) and (page := await feed.next(wait_s)):
            await self._receive(page, feed)
        elif idle_s <= 0:
            if (await self.target.ask(Load(self.rule))).etag != self._stored.etag:
                raise ConditionFailed("the record of the mirror has changed")
            self._checked_at = now
        await self._copy_large_value()  # Also drops the copy of a deleted value.
        if self._is_live and self._record.sweep is not None:
            await self._delete_obsolete_keys(self._record.sweep)

    async def _receive(self, first: Page, feed: Feed) -> None:
        """
        Collect changes until the feed has caught up or a limit is reached, and apply
        them.  An earlier checkpoint may lie inside a batch of writes.
        """
        changes, size, record = dict[str, Change](), 0, self._record
        large, must_write = dict(record.large), not self._stored.records
        page: Page | None = first
        for pages_left in reversed(range(PAGES_MAX)):
            if page is None:
                break
            if page.reset:
                changes, large, must_write, self._seen_at_source = {}, {}, True, set()
                record = Progress(sweep=None if self.fills else "")
            for change in page.changes:
                changes.pop(change.name, None)
                (large if change.is_large else changes)[change.name] = change
                if not change.is_large:
                    large.pop(change.name, None)
                if record.sweep is not None and len(self._seen_at_source) < SEEN_MAX:
                    self._seen_at_source.add(change.name)
                size, must_write = size + len(change.name) + len(change.write), True
            record, self._is_live = replace(record, since=page.checkpoint), page.live
            is_full = len(changes) >= KEYS_MAX or size >= BYTES_MAX
            if is_full or len(large) > LARGE_MAX or not pages_left:
                break
            page = await feed.next(0 if page.live else None)
        if must_write or self.world.now() - self._stored_at >= IDLE_S[self.rule.kind]:
            await self._apply([*changes.values()], replace(record, large=large))

    async def _apply(
        self, changes: list[Change], record: Progress, *, is_part: bool = False
    ) -> None:
        record = replace(record, id=self.world.new_id())
        self._stored = await self.target.ask(
            Apply(self.rule, self._stored, record, changes, is_part, self.fills)
        )
        self._record = record
        self._stored_at = self._checked_at = self.world.now()
        self._set_hold_id([record.id])

    async def _copy_large_value(self) -> None:
        large, now = self._record.large, self.world.now()
        self._discarded_names.intersection_update(large)
        if self._copy is None or self._copy.change.name not in large:
            ready = (name for name in large if self._recopy_at.get(name, 0) <= now)
            change = next(map(large.get, ready), None)
            self._copy = _Copy(change, now) if change else None
        if not large:
            self.stuck_reason = ""
        if (copy := self._copy) is None:
            return
        try:
            if not await self._transfer_part(copy):
                return
            delay_s = RECOPY_DELAY_FACTOR * (self.world.now() - copy.began)
            self.stuck_reason = ""
        except (BadRequest, CapReached, TooLarge) as error:
            # Delete the parts, so that they do not keep the target at its cap.
            await self._apply([Change(copy.change.name)], self._record, is_part=True)
            delay_s = REFUSED_RETRY_S
            self.stuck_reason = f"{self.rule.name}{copy.change.name:.200}: {error}"
        self._copy, self._recopy_at[copy.change.name] = None, self.world.now() + delay_s

    async def _transfer_part(self, copy: _Copy) -> bool:
        """Copy one part of a large value; return whether that was the last."""
        record, change = self._record, copy.change
        part = await self.source.ask(
            ReadPart(self.rule, record.since, change, copy.cursor, copy.offset)
        )
        small_value = []
        if part and not copy.offset and part.cursor == "0" and len(part.changes) == 1:
            small_value = part.changes
        elif part:
            await self._apply(part.changes, record, is_part=True)
            copy.cursor, copy.offset = part.cursor, part.offset
            copy.etags.add(part.etag)
            if part.cursor != "0":
                return False
            if copy.is_mixed and change.name not in self._discarded_names:
                self._discarded_names.add(change.name)
                return True
            if part.offset:
                etag = self._stored.etag
                await self.target.ask(Publish(self.rule, etag, change.name, self.fills))
        large = dict(record.large)
        self._discarded_names.discard(change.name)
        if (latest := large.pop(change.name)) is not change:
            large[change.name] = latest  # It has changed again, and goes last.
        await self._apply(small_value, replace(record, large=large))
        return True

    async def _delete_obsolete_keys(self, cursor: str) -> None:
        record = self._record
        page = await self.target.ask(ListNames(self.rule, cursor))
        if unseen := [name for name in page.names if name not in self._seen_at_source]:
            call = FindMissing(self.rule, record.since, unseen)
            unseen = (await self.source.ask(call)).names
        await self._apply([*map(Change, unseen)], replace(record, sweep=page.next))
        if page.next is None:
            self._seen_at_source = set()
