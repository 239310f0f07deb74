"""
Keeps an operator's choice for a held mirror from doing more than its preview showed.

A shop with ``--push sale:`` gets a new, empty machine, so the mirror holds::

    kvs link resume           --fill overwrites 0 keys at head office
    the shop                  SET sale:day 1, where head office has the old value
    kvs link resume --fill    would overwrite that value without a word

To count more often does not help, since the shop may write just after any count.  So
the id of a hold contains its counts, and a choice names that id.  When the choice
arrives, the mirror counts again.  If it would now lose more, the rule holds again, with
the new counts.  A fill takes time, so it also counts at its end, before head office has
lost anything.

The owner of the keys may change them all the time, and then no choice would ever pass.
So after a choice has failed in this way, the hold is open: its preview says that the
next choice includes the owner's further changes.  An outage or an import closes it
again, because an end may have been restored meanwhile.  So does a source that has lost
writes since then: a restore can fit between two reports.

``Mirror`` calls ``hold`` for the preview, and ``carry_out`` before each run.
``returns.py`` copies keys back to their owner.  This module does no I/O.

The cases are in ``links/test_choices.py``.  See
``docs/reference/links.md#holds``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Mapping
from contextlib import suppress
from typing import NamedTuple

from twisted_kvs.core.errors import KVSError, WritesMissing
from twisted_kvs.links.calls.mirrors import ListNames, Progress
from twisted_kvs.links.calls.reports import Choice, Hold
from twisted_kvs.links.shop.transfer import Transfer

from .differences import EXAMPLES_MAX, Differences, differences_of
from .returns import Fill, Return, TakeBack, Totals
from .steady_ends import SteadyEnd, confirm, present


class Counts(NamedTuple):
    """The counts of a ``Hold``."""

    deletes: int = 0
    replaces: int = 0
    adds: int = 0

    def covers(self, now: Counts, choice: Choice) -> bool:
        """Whether a choice that was made for these counts does no more ``now``."""
        if now.deletes > self.deletes:
            return False
        if choice == "fill":
            return now.replaces - now.adds <= self.replaces - self.adds
        if choice == "take-back":
            return now.replaces <= self.replaces
        # A key that was to be deleted may be overwritten instead.
        return now.deletes + now.replaces <= self.deletes + self.replaces


class Choices:
    """The hold of one mirror, and the choice that ends it."""

    def __init__(
        self,
        mirror: Transfer,
        copy_back: Callable[[Return], Awaitable[None]],
        sit_out: Callable[[KVSError], Awaitable[None]],
    ) -> None:
        """:param copy_back: runs a mirror from the target to the source, once."""
        self._mirror, self._copy_back = mirror, copy_back
        ends = SteadyEnd(mirror.source, sit_out), SteadyEnd(mirror.target, sit_out)
        self._steady = Transfer(mirror.rule, *ends, mirror.world, mirror.terms)
        self._counts: Counts | None = None
        self._differences = Differences()
        self._opening = ""
        """A random part of the hold's id while the hold is open."""
        self._opened_at = ""
        """The source's checkpoint at the first count of the open hold."""
        self._accepted: tuple[str, Choice] | None = None
        self._return: Return | None = None
        """The copy back to the owner; an outage does not restart it."""

    def close(self) -> None:
        """Forget the counts, since an end may have been restored."""
        self._counts, self._opening, self._opened_at = None, "", ""

    async def hold(self, records: list[Progress]) -> Hold:
        """Count what going on would do."""
        mirror, counts = self._mirror, await self._count(records)
        found = self._differences
        return Hold(
            "-".join([mirror.hold_id, *map(str, counts), self._opening]),
            deletes=counts.deletes,
            replaces=counts.replaces,
            adds=counts.adds,
            examples=self._shown(found.examples),
            replaced_examples=self._shown([*found.other_values.kept]),
            is_for_shop=self._is_hidden,
            is_open=bool(self._opening),
            # Without a record, the keys were never the owner's.
            can_take_back=bool(records),
        )

    def _shown(self, names: list[str]) -> list[str]:
        return [self._mirror.rule.name + name[:200] for name in names[:EXAMPLES_MAX]]

    @property
    def _is_hidden(self) -> bool:
        mirror = self._mirror
        return mirror.hides_target and mirror.hold_id == mirror.first_hold_id

    async def _count(self, records: list[Progress]) -> Counts:
        mirror = self._mirror
        if self._is_hidden:  # The source must not be asked, so this is an upper bound.
            self._counts, self._differences = Counts(await self._keys()), Differences()
            return self._counts
        steady, checks = self._steady, None
        while checks != mirror.checks_asked:  # An import ends with such a request.
            checks, began = mirror.checks_asked, await present(steady)
            found = await differences_of(steady)
            names = found.other_values
            added = await Totals(steady, records).added([*names.kept], adds=False)
            await confirm(steady, began)
        if self._opening:
            self._opened_at = self._opened_at or began
        self._counts = Counts(found.only_at_target, names.count, len(added))
        # The examples of overwritten keys are those that no choice can keep.
        names.kept = dict.fromkeys(sorted(names.kept, key=added.__contains__))
        self._differences = found
        return self._counts

    async def _keys(self) -> int:
        count, cursor = 0, ""
        while True:
            page = await self._steady.target.ask(ListNames(self._mirror.rule, cursor))
            count += len(page.names)
            if page.next is None:
                return count
            cursor = page.next

    async def carry_out(
        self, choices: Mapping[str, Choice], records: list[Progress]
    ) -> bool:
        """Return whether a choice lets the mirror make its target equal."""
        mirror = self._mirror
        for hold_id, choice in [*choices.items()]:
            if not hold_id.startswith(mirror.hold_id):
                continue
            if choice == "fill" and not mirror.rule.starts_at_shop:
                choice = "continue"
            if choice == "take-back" and not records:
                continue
            if await self._carry_out(hold_id, choice, records, choices):
                return True
            self._opening = self._opening or mirror.world.new_id()[:8]
            mirror.set_resuming(False)
            mirror.ask_for_count()
        self._accepted = self._return = None
        return False

    async def _carry_out(
        self,
        hold_id: str,
        choice: Choice,
        records: list[Progress],
        in_force: Container[str],
    ) -> bool:
        mirror, (shown, opening) = self._mirror, _promise_of(hold_id)
        is_open = await self._is_open(opening)
        if self._accepted != (hold_id, choice) or not self._return:
            if not (is_open or shown.covers(self._counts or shown, choice)):
                return False
            counts = await self._count(records)
            is_open = await self._is_open(opening)  # The count may have taken long.
            if hold_id not in in_force or not (is_open or shown.covers(counts, choice)):
                return False
            self._accepted = hold_id, choice
            self._return = self._return_for(choice, records)
        mirror.set_resuming(True)
        if (back := self._return) is None:
            return True
        await self._copy_back(back)
        await back.finish()
        lost = 0 if is_open else await back.overwrites_left()
        self._return = None
        if lost > shown.replaces - shown.adds:
            self._counts = Counts(replaces=lost)
            return False
        return True

    async def _is_open(self, opening: str) -> bool:
        """Whether the hold is still open with this part of its id."""
        if opening and opening == self._opening:
            try:
                await confirm(self._steady, self._opened_at)
            except WritesMissing:
                self.close()
        return bool(opening) and opening == self._opening

    def _return_for(self, choice: Choice, records: list[Progress]) -> Return | None:
        if choice == "fill":
            return Fill(self._steady, Totals(self._steady, records))
        if choice == "take-back":
            return TakeBack(self._mirror, self._differences.other_values)
        return None


def _promise_of(hold_id: str) -> tuple[Counts, str]:
    """Return the counts and the opening in the id of a hold."""
    with suppress(ValueError):
        _, deletes, replaces, adds, opening = hold_id.split("-")
        return Counts(int(deletes), int(replaces), int(adds)), opening
    return Counts(), ""  # The choice is from before an update of the shop.
