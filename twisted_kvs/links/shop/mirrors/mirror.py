"""
Keeps a copy of the keys with a prefix equal to its source, across cuts of the line.

With ``--pull price:``, head office is the source of the prices, and a shop the target.
To copy all prices after each cut could take longer than the line stays up.  So a mirror
follows the source's change feed.  With each write it stores the feed's checkpoint in a
record at the target (``record.py``), and goes on from there after a cut.

That is not enough after a long cut, because the source forgets old deletes::

    shop           has price:00000 to price:00019, and is cut off
    head office    DEL price:00001, and later forgets that delete
    the feed       resets: it lists the 19 keys that exist, and no delete

If the mirror only wrote these keys, the shop would keep ``price:00001``.  If it emptied
the prefix first, the shop would have no prices during the copy.  So it writes all keys
over the old ones.  Then it sweeps: it lists the target's keys, and deletes those that
the source lacks.  Only ``price:00001`` goes, and the other prices are never missing.

Invariants: the target has each change up to the checkpoint in its record, except for
the large values and deletes that the record marks as pending, and for the keys that it
has refused.  Nothing is written or deleted unless the source has all writes of that
checkpoint, or an operator has chosen to go on.  So a head office that is replaced by an
empty one deletes no price: ``run`` raises ``WritesMissing``, and the rule holds.

``Link`` (``link.py``) makes a ``Mirror`` for each ``--pull`` and ``--push``, and calls
``run`` again after each error.  Between two pages of the feed (``moments.py``), a
mirror does a little of its other work: ``large_values.py``, ``wanted_keys.py`` and
``mirrors/checks.py``.  This module does no I/O.

The cases are ``test_never_empty`` and ``test_a_source_replaced_during_a_sweep`` in
``links/test_mirrors.py``.  See ``docs/reference/links.md#mirrors``.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial

from msgspec.structs import replace

from twisted_kvs.core.errors import ConditionFailed, KVSError, NotServing, WritesMissing
from twisted_kvs.links.calls.mirrors import (
    Change,
    FindMissing,
    ListNames,
    Page,
    Progress,
    ReadKeys,
)
from twisted_kvs.links.calls.reports import Choice, Hold
from twisted_kvs.links.shop.transfer import FRESH_S, Transfer

from .checks import Check, repairing
from .choices import Choices
from .large_values import LargeValues
from .moments import Moments, size_of
from .record import Found, MirrorRecord
from .returns import Return
from .steady_ends import confirm
from .wanted_keys import WantedKeys

KEYS_MAX, BYTES_MAX, PAGES_MAX, GATHER_S = 499, 2**20, 16, 2.0
"""Changes are applied together when the feed has caught up, or at one of these limits.
``KEYS_MAX`` leaves room for the record in one batch of writes."""
LARGE_MAX = 100
"""The feed pauses while more large values than this wait; this bounds the record."""
SEEN_MAX = 100_000
"""How many names a mirror remembers after a reset of the feed.  The search for obsolete
keys need not ask the source about these names."""
IDLE_S = {"pull": 5.0, "push": 300.0}
"""An idle mirror checks or writes its record this often, to notice a restore or a merge
at the target.  A ``--push`` mirror checks seldom, since head office is the target of
all its shops; but as often as a ``--pull`` while it expects a merge."""
READ_S = 0.25
"""How long the feed may need for its next page.  An old live page is the latest only
if no other follows within this time."""
CHECK_EVERY_S = 86400.0
"""A mirror checks itself up to a quarter sooner, so that shops drift apart."""
_CHOOSE_IN_SHOP = "; its file does not allow this prefix, so choose in the shop"


@dataclass
class _Batch:
    """The changes of some pages of the feed, and the record that follows them."""

    progress: Progress
    large: dict[str, Change]
    changes: dict[str, list[Change]] = field(default_factory=dict)
    """By name: the last state of a key, or the patches of a collection."""
    size: int = 0
    has_reset: bool = False
    has_moment: bool = False
    ends_at_moment: bool = False


@dataclass(eq=False)
class Mirror(Transfer):
    """Carries out ``--pull`` or ``--push``."""

    fills: bool = False
    """Whether the mirror only adds the keys that the target lacks, and then ends."""
    claim: Callable[[], Awaitable[bool]] | None = None
    """Makes the target's keys read-only; returns False if they were read-only."""
    sit_out: Callable[[KVSError], Awaitable[None]] = field(kw_only=True)
    """Tells the link that head office is unreachable, and waits until it is back."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self._record = MirrorRecord(self, fills=self.fills)
        self._wanted = WantedKeys(self)
        self._large = LargeValues(self, self._record, self._wanted)
        self._moments = Moments(self.world.now)
        self._is_live = False
        self._polled_at = self._current_at = -math.inf
        """When the feed was last read, and the time up to which the pages read so far
        have all changes of the source."""
        self._seen_at_source: set[str] = set()
        self._choices = Choices(self, self._copy_back, self.sit_out)
        self._reverse_mirror: Mirror | None = None
        self._check: Check | None = None
        self._checks_begun = self._checks_needed = 0
        """The value of ``checks_asked`` when the last check or full copy began, and
        when the target last came into doubt.  The mirror is behind until
        ``checks_done`` reaches the second number.  The daily check is no such doubt."""
        self._daily_check_at = math.inf
        self._must_copy_all = False
        """Whether wanted keys were forgotten, and no full copy has begun since."""
        self._doubt_target()

    def ask_for_check(self) -> None:
        self._doubt_target()
        self.interrupt()

    def interrupt(self) -> None:
        self._choices.close()
        super().interrupt()

    def _doubt_target(self) -> None:
        self._checks_needed = self.checks_asked = self.checks_asked + 1

    async def run(self, choices: Mapping[str, Choice]) -> None:
        record = self._record
        await self._resume(choices)
        self.checkpoint = record.progress.since
        try:
            while not self._has_filled:
                await self._follow_feed()
        except WritesMissing as error:
            if not (self._large.past or self._moments.has_pages):
                raise
            # The source may lack only writes that the target has not got.
            self._large.clear()
            self._moments.clear()
            raise NotServing(str(error)) from None
        finally:
            self._note_hold_id()

    @property
    def _has_filled(self) -> bool:
        return self.fills and self.busy_since is None

    async def _follow_feed(self) -> None:
        """Do all work of the mirror, until a large value needs a new feed."""
        large = self._large
        follow = partial(self._follow, with_patches=not self.fills, past=large.past)
        await self._moments.open(self.checkpoint, follow)
        large.note_new_feed()
        with closing(self._moments) as feed:
            while not (self._has_filled or large.needs_new_feed):
                await self._step(feed)
                self._update_status()

    def _start_over(self) -> None:
        self._must_copy_all |= bool(self._wanted.lacking)
        self._large.clear()
        self._wanted.clear()

    async def _resume(self, choices: Mapping[str, Choice]) -> None:
        record = self._record
        found = await record.load()
        self._is_live, self._seen_at_source = False, set()
        self._large.resume(found)
        has_skipped = any(one.has_skipped for one in record.stored.records)
        if found is Found.OTHER_RECORD or (found is Found.LAST_WRITE and has_skipped):
            self._large.clear()  # A later patch must not follow one that was refused.
            self._doubt_target()
        if not self.fills:
            record.progress = await self._starting_record(choices)
            if self.claim and await self.claim():
                # Look again: until now, a client could write such a key.
                record.progress = await self._starting_record(choices)
        elif found is Found.OTHER_RECORD:
            # The owner has lost keys that it got back, and no check follows a fill.
            record.progress = Progress()

    def _note_hold_id(self) -> None:
        self._set_hold_id(record.id for record in self._record.stored.records)

    async def _starting_record(self, choices: Mapping[str, Choice]) -> Progress:
        """Return the record to continue from; an empty record copies all keys."""
        records = self._record.stored.records
        self._note_hold_id()
        if await self._choices.carry_out(choices, records):
            return Progress()
        if len(records) == 1 and not self._must_copy_all:
            return records[0]
        if records:
            # Copy all keys again: some are missing, or both sides of a partition have
            # written them, and CRDTs have added up.
            for record in records:
                await confirm(self, record.since)
        else:
            async for _ in self._names():
                raise WritesMissing(
                    f"{self.target_role} has keys with this prefix, but no record that "
                    f"the link has written them{_CHOOSE_IN_SHOP * self.hides_target}"
                )
        return Progress()

    async def _copy_back(self, owner: Return) -> None:
        # Reuse the reverse mirror, so that an outage does not restart the copy.
        if (mirror := self._reverse_mirror) is None or mirror.target is not owner:
            args = self.rule, self.target, owner, self.world, self.terms
            mirror = Mirror(*args, fills=True, sit_out=self.sit_out)
            self._reverse_mirror = mirror
        try:
            await mirror.run({})
        except WritesMissing:
            self._reverse_mirror = None
            raise

    async def _names(self) -> AsyncIterator[list[str]]:
        cursor: str | None = ""
        while cursor is not None:
            page = await self.target.ask(ListNames(self.rule, cursor))
            cursor = page.next
            if page.names:
                yield page.names

    async def _assess(self) -> Hold:
        return await self._choices.hold(self._record.stored.records)

    async def _step(self, feed: Moments) -> None:
        """Apply new changes, and do a little of each other work."""
        record, now = self._record, self.world.now()
        idle_s = IDLE_S["pull" if record.may_merge else self.rule.kind]
        idle_at = record.confirmed_at + idle_s
        wait_s = max(min(idle_at, self._work_at()) - now, 0)
        has_room = len(record.progress.large) <= LARGE_MAX or wait_s
        if has_room and (page := await self._next_page(feed, wait_s)):
            await self._receive(page, feed)
        elif idle_at <= now and not await record.is_unchanged():
            raise ConditionFailed("the record of the mirror has changed")
        await self._large.step()  # Also drops the copy of a deleted value.
        if self._is_live and record.progress.sweep is not None:
            await self._delete_obsolete_keys(record.progress.sweep)
        if not self.fills:
            await self._continue_check()
            await self._wanted.unblock()
            if self._wanted.due and len(record.progress.large) <= LARGE_MAX:
                await self._copy_wanted_keys()

    def _work_at(self) -> float:
        """Return when there is other work than the feed."""
        progress = self._record.progress
        is_checking = self._may_check and self.checks_done < self.checks_asked
        is_checking &= not (self._large.suspects or self._wanted.due)
        if is_checking or (self._is_live and progress.sweep is not None):
            return -math.inf
        if len(progress.large) > LARGE_MAX:
            return self._large.next_at
        if self._is_live and self._current_at < self.world.now() - FRESH_S:
            return -math.inf  # Find out whether the last page is still the latest.
        return min(self._large.next_at, self._wanted.next_at)

    def _count_waiting(self) -> None:
        lacking = len(self._record.progress.large.keys() - self._large.suspects)
        self.waiting = lacking + self._wanted.lacking

    def _update_status(self) -> None:
        progress, now = self._record.progress, self.world.now()
        self._count_waiting()
        self.stuck_reason = self._wanted.reason or self._large.stuck_reason
        is_done = self._is_live and not self.waiting and progress.sweep is None
        self._advance(is_done=is_done)
        if not self.fills and self.checks_done < self._checks_needed:
            self.busy_since = -math.inf  # The ends may have differed for a long time.
        elif is_done and self._current_at < now - FRESH_S:
            self.busy_since = self._current_at

    # The feed.

    async def _next_page(self, feed: Moments, wait_s: float) -> Page | None:
        # A page that is waiting already has been read after the last poll, which may
        # have been before a long upload.
        if page := await feed.next(0):
            self._current_at = self._polled_at
        else:
            now = self.world.now()
            if self._is_live and self._current_at < now - FRESH_S:
                wait_s = max(wait_s, self._polled_at + READ_S - now)
            page = await feed.next(wait_s) if wait_s > 0 else None
            self._current_at = self.world.now()
        self._polled_at = self.world.now()
        self._is_live &= not feed.has_pages
        return page

    async def _receive(self, first: Page, feed: Moments) -> None:
        """
        Collect changes until the feed has caught up or a limit is reached, and apply
        them.  An earlier checkpoint may lie inside a batch of writes.
        """
        record, until = self._record, self.world.now() + GATHER_S
        batch = _Batch(record.progress, dict(record.progress.large))
        bytes_max = self.terms.batch_bytes if self.rule.starts_at_shop else BYTES_MAX
        page: Page | None = first
        for pages_left in reversed(range(PAGES_MAX)):
            if page is None:
                break
            self._add_page(batch, page)
            is_full = len(batch.changes) >= KEYS_MAX or batch.size >= bytes_max
            if is_full or len(batch.large) > LARGE_MAX or not pages_left:
                break
            page = await self._next_page(
                feed, 0 if page.live else until - self.world.now()
            )
        is_due = self.world.now() - record.written_at >= IDLE_S[self.rule.kind]
        if batch.size or batch.has_reset or is_due or not record.stored.records:
            changes = [change for some in batch.changes.values() for change in some]
            progress = replace(batch.progress, large=batch.large)
            await self._update(changes, progress, is_atomic=batch.has_moment)
        self._large.note_checkpoint(is_moment=batch.ends_at_moment)
        self.checkpoint = batch.progress.since
        self._count_waiting()  # A part of a large value may take minutes.
        if batch.has_reset:  # The full copy makes the ends equal, as a check would.
            self._check, self._checks_begun = None, self.checks_asked
            self._must_copy_all = False

    def _add_page(self, batch: _Batch, page: Page) -> None:
        if page.reset:
            batch.progress = Progress(sweep=None if self.fills else "")
            batch.changes, batch.large, batch.has_reset = {}, {}, True
            self._seen_at_source = set()
            self._start_over()
        for change in page.changes:
            self._add_change(batch, change)
            is_sweeping = batch.progress.sweep is not None
            if is_sweeping and len(self._seen_at_source) < SEEN_MAX:
                self._seen_at_source.add(change.name)
        batch.progress = replace(batch.progress, since=page.checkpoint)
        batch.has_moment |= page.is_moment
        self._is_live, batch.ends_at_moment = page.live, page.is_moment

    def _add_change(self, batch: _Batch, change: Change) -> None:
        name = change.name
        batch.size += size_of(change)
        if not change.is_large:
            self._large.forget(name)
            self._wanted.discard(name)
            batch.large.pop(name, None)
            batch.changes[name] = [change]
        elif self._large.take(change, batch.large):
            batch.changes.setdefault(name, []).append(change)

    async def _update(
        self, changes: list[Change], progress: Progress, *, is_atomic: bool = False
    ) -> None:
        if changes:
            self._note_work()
        is_atomic &= len(changes) > 1
        updated = await self._record.update(changes, progress, is_atomic=is_atomic)
        self._large.note_refusals(updated)

    async def _delete_obsolete_keys(self, cursor: str) -> None:
        progress = self._record.progress
        page = await self.target.ask(ListNames(self.rule, cursor))
        if unseen := [name for name in page.names if name not in self._seen_at_source]:
            call = FindMissing(self.rule, progress.since, unseen)
            unseen = (await self.source.ask(call)).names
        await self._update([*map(Change, unseen)], replace(progress, sweep=page.next))
        if page.next is None:
            self._seen_at_source = set()

    # Checks, and the keys that they find.

    @property
    def _may_check(self) -> bool:
        record = self._record
        return not self.fills and self._is_live and record.progress.sweep is None

    async def _continue_check(self) -> None:
        wanted, now = self._wanted, self.world.now()
        if now >= self._daily_check_at:
            self._daily_check_at, self.checks_asked = math.inf, self.checks_asked + 1
        if wanted.needs_check and not self._check:
            self._doubt_target()
        if not self._may_check or wanted.due or self._large.suspects:
            return
        if self._check is None or self._check.has_ended:
            if self.checks_done < self._checks_begun:
                self._check, self.checks_done = None, self._checks_begun
                self._daily_check_at = now + CHECK_EVERY_S * self.world.rng.uniform(
                    0.75, 1
                )
            if self.checks_done == self.checks_asked:
                return
            if wanted.lacking:
                # The check finds these keys again, and tries each once more.
                self._checks_needed = self.checks_asked
            wanted.clear()
            self._check, self._checks_begun = repairing(self, wanted), self.checks_asked
        await self._check.step()

    async def _copy_wanted_keys(self) -> None:
        record, wanted = self._record, self._wanted
        call = ReadKeys(self.rule, self.checkpoint, wanted.next_batch())
        states = await self.source.ask(call)
        wants = {change.name: wanted.due[change.name] for change in states.changes}
        large, suspects = dict(record.progress.large), set[str]()
        for change in states.changes:
            if wants[change.name].is_suspect and change.name not in large:
                suspects.add(change.name)
            elif change.name in large and change.is_large and not change.shape:
                continue  # It waits for a copy anyway.
            self._large.forget(change.name)
            large.pop(change.name, None)
            large |= {change.name: change} if change.is_large else {}
        changes = [change for change in states.changes if not change.is_large]
        on_their_way = {*states.changing, *record.progress.large}
        await self._update(changes, replace(record.progress, large=large))
        self._large.suspect(suspects & large.keys())
        for name, want in wants.items():
            if wanted.due.pop(name, None) and name not in on_their_way:
                self.repaired += want.is_repair
