"""
Keeps the keys of a prefix at the target equal to those at the source, without I/O.

The source's change feed has small values whole.  A *large* value is copied in parts
between the pages of the feed, so that it holds up no other key.  A *full copy* writes
over the old keys, and a *sweep* then deletes those that the source no longer has.

Invariants: the target has each change up to the checkpoint in its record, except for
the large values and the sweep that the record names.  Nothing is written or deleted
unless the source has all writes of that checkpoint, or an operator has chosen to go on.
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

from .calls import (
    Apply,
    Change,
    Choice,
    Feed,
    FindMissing,
    Hold,
    ListNames,
    Load,
    Page,
    Progress,
    Publish,
    ReadPart,
    Stored,
)
from .transfer import Transfer

KEYS_MAX, BYTES_MAX, PAGES_MAX = 499, 2**20, 16
"""Changes are applied together when the feed is live, or when they reach one of these.
A batch has room for the keys and the record."""
LARGE_MAX = 100
"""The feed waits while more large values are to be copied; that limits the record."""
SEEN_MAX = 100_000
"""Limit for the names of a full copy that spare the sweep a question to the source."""
REST_FACTOR, REFUSED_S = 3, 60.0
"""A large value that changes again waits for so many times the duration of its last
copy, or for so long if the target has refused it."""
IDLE_S = {"pull": 5.0, "push": 300.0}
"""An idle mirror checks or writes its record this often, to notice a restore or a merge
at the target.  Head office does that for all of its shops."""
EXAMPLES = 5


@dataclass
class _Copy:
    """The large value that is being copied."""

    change: Change
    began: float
    cursor: str = "0"
    offset: int = 0
    etags: set[str] = field(default_factory=set)
    """Those of its parts."""

    @property
    def is_mixed(self) -> bool:
        """Whether the value has changed during the copy."""
        return len(self.etags) > 1 or "" in self.etags


@dataclass(eq=False)
class Mirror(Transfer):
    """Carries out ``--pull`` or ``--push``."""

    fills: bool = False
    """Whether it only adds the keys that the target lacks, and then ends."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self._stored, self._record = Stored([], ""), Progress()
        self._stored_at = self._checked_at = 0.0
        self._is_live = False
        self._seen: set[str] = set()
        self._copy: _Copy | None = None
        self._rests: dict[str, float] = {}
        """Until when each large value waits."""
        self._discarded: set[str] = set()
        """The large values whose last copy was mixed.  The next one is published in any
        case, or a busy value would never arrive."""
        self._fill: Mirror | None = None

    async def run(self, choices: Mapping[str, Choice]) -> None:
        self._stored = await self.target.ask(Load(self.rule))
        self._copy, self._is_live, self._checked_at = None, False, self.world.now()
        if not self.fills:
            self._record, self._seen = await self._begin(choices), set()
        with closing(feed := await self._follow(self._record.since)):
            while not (self.fills and self.busy_since is None):
                await self._step(feed)
                record = self._record
                has_more = bool(record.large) or record.sweep is not None
                self.waiting = len(record.large)
                self._advance(is_done=self._is_live and not has_more)

    async def _begin(self, choices: Mapping[str, Choice]) -> Progress:
        """Return from where to go on; an empty record begins a full copy."""
        records = self._stored.records
        self._name_hold(one.id for one in records)
        if choice := choices.get(self.hold_id):
            if choice == "fill" and self.rule.starts_at_shop:
                await self._fill_source()
        elif len(records) == 1:
            return records[0]
        elif records:
            # Both sides of a partition have written the keys, and CRDTs have added up.
            for one in records:
                await self.source.ask(FindMissing(self.rule, one.since, []))
        else:
            async for _ in self._names():
                raise WritesMissing(
                    f"{self.target_role} has keys with this prefix, but no record that "
                    "the link has written them"
                )
        return Progress()

    async def _fill_source(self) -> None:
        # The object keeps the progress, so that a cut does not begin the fill anew.
        self._fill = self._fill or Mirror(
            self.rule, self.target, self.source, self.world, fills=True
        )
        try:
            await self._fill.run({})
        except WritesMissing:
            self._fill = None
            raise
        self._fill = None

    async def _names(self) -> AsyncIterator[list[str]]:
        after: str | None = ""
        while after is not None:
            page = await self.target.ask(ListNames(self.rule, after))
            after = page.next
            if page.names:
                yield page.names

    async def assess(self) -> Hold:
        count, deletes, examples = 0, 0, list[str]()
        async for names in self._names():
            missing = (await self.source.ask(FindMissing(self.rule, "", names))).names
            count, deletes = count + len(names), deletes + len(missing)
            examples += [self.rule.name + one[:200] for one in missing[:EXAMPLES]]
        return Hold(
            self.hold_id,
            deletes=deletes,
            replaces=count - deletes,
            examples=examples[:EXAMPLES],
        )

    async def _step(self, feed: Feed) -> None:
        """Apply the next changes; then copy a part of a large value, and sweep."""
        large, now = self._record.large, self.world.now()
        self._rests = {name: at for name, at in self._rests.items() if at > now}
        idle_s = self._checked_at + IDLE_S[self.rule.kind] - now
        waits_s = [
            max(idle_s, 0),
            *(self._rests.get(name, now) - now for name in large),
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
        await self._copy_part()  # It also drops the copy of a value that is gone.
        if self._is_live and self._record.sweep is not None:
            await self._sweep(self._record.sweep)

    async def _receive(self, first: Page, feed: Feed) -> None:
        """Apply pages up to a live one, since only that ends with whole batches."""
        changes, size, record = dict[str, Change](), 0, self._record
        large, is_due = dict(record.large), not self._stored.records
        page: Page | None = first
        for left in reversed(range(PAGES_MAX)):
            if page is None:
                break
            if page.reset:
                changes, large, is_due, self._seen = {}, {}, True, set()
                record = Progress(sweep=None if self.fills else "")
            for change in page.changes:
                changes.pop(change.name, None)
                (large if change.is_large else changes)[change.name] = change
                if not change.is_large:
                    large.pop(change.name, None)
                if record.sweep is not None and len(self._seen) < SEEN_MAX:
                    self._seen.add(change.name)
                size, is_due = size + len(change.name) + len(change.write), True
            record, self._is_live = replace(record, since=page.checkpoint), page.live
            is_full = len(changes) >= KEYS_MAX or size >= BYTES_MAX
            if is_full or len(large) > LARGE_MAX or not left:
                break
            page = await feed.next(0 if page.live else None)
        if is_due or self.world.now() - self._stored_at >= IDLE_S[self.rule.kind]:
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
        self._name_hold([record.id])

    async def _copy_part(self) -> None:
        large, now = self._record.large, self.world.now()
        self._discarded.intersection_update(large)
        if self._copy is None or self._copy.change.name not in large:
            due = (one for one in large.values() if self._rests.get(one.name, 0) <= now)
            change = next(due, None)
            self._copy = _Copy(change, now) if change else None
        if not large:
            self.trouble = ""
        if (copy := self._copy) is None:
            return
        try:
            if not await self._continue(copy):
                return
            rest_s, self.trouble = REST_FACTOR * (self.world.now() - copy.began), ""
        except (BadRequest, CapReached, TooLarge) as error:
            # Its parts must not keep the target at its cap.
            await self._apply([Change(copy.change.name)], self._record, is_part=True)
            rest_s = REFUSED_S
            self.trouble = f"{self.rule.name}{copy.change.name:.200}: {error}"
        self._copy, self._rests[copy.change.name] = None, self.world.now() + rest_s

    async def _continue(self, copy: _Copy) -> bool:
        """Copy one part of a large value; return whether that was the last."""
        record, change = self._record, copy.change
        part = await self.source.ask(
            ReadPart(self.rule, record.since, change, copy.cursor, copy.offset)
        )
        whole = []
        if part and not copy.offset and part.cursor == "0" and len(part.changes) == 1:
            whole = part.changes
        elif part:
            await self._apply(part.changes, record, is_part=True)
            copy.cursor, copy.offset = part.cursor, part.offset
            copy.etags.add(part.etag)
            if part.cursor != "0":
                return False
            if copy.is_mixed and change.name not in self._discarded:
                self._discarded.add(change.name)
                return True
            if part.offset:
                etag = self._stored.etag
                await self.target.ask(Publish(self.rule, etag, change.name, self.fills))
        large = dict(record.large)
        self._discarded.discard(change.name)
        if (latest := large.pop(change.name)) is not change:
            large[change.name] = latest  # It has changed again, and goes last.
        await self._apply(whole, replace(record, large=large))
        return True

    async def _sweep(self, after: str) -> None:
        record = self._record
        page = await self.target.ask(ListNames(self.rule, after))
        if unseen := [name for name in page.names if name not in self._seen]:
            asked = FindMissing(self.rule, record.since, unseen)
            unseen = (await self.source.ask(asked)).names
        await self._apply([*map(Change, unseen)], replace(record, sweep=page.next))
        if page.next is None:
            self._seen = set()
