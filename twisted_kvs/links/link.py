"""
Runs the rules of a link, retries them, and reports their state, without I/O.

Each rule goes on by itself: an error or a hold stops no other one.  A hold is never
stored.  The rule finds it again at each try, so it ends when a missing node returns.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from twisted_kvs.core.errors import (
    ConditionFailed,
    KVSError,
    PeerError,
    Unauthorized,
    WritesMissing,
)
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.release import RELEASE

from .calls import Choice, Closed, End, Hold, Report, RuleStatus, State
from .mirrors import Mirror
from .queues import Queue
from .transfer import Transfer, World

REPORT_S = 30.0
LOOK_S = 0.5
"""How often the link looks whether its state has changed, or a choice has come."""
BEHIND_S = 5.0
"""A rule is behind if its target has lacked something for so long."""
RETRY_S, RETRY_MAX_S, HELD_MAX_S = 0.25, 15.0, 120.0
"""The first limit of the random backoff, which doubles; its highest value; and that for
a held rule, whose try takes head office 5 s."""
HELD_REPORT_S, HELD_LOOK_S = 10.0, 2.0
"""How often a held link asks head office, and the shop, for an operator's choice."""
ASSESS_FACTOR = 100
"""What a held rule would delete is counted again after so many times the duration of
the last count, so that a thousand held shops do not overload head office."""
_UNREACHABLE = PeerError, Unauthorized


@dataclass(eq=False)
class _Task:
    """A transfer, and how its last try has ended."""

    transfer: Transfer
    error: KVSError | None = None
    advances: int = 0
    """``Transfer.advances`` at that error."""
    hold: Hold | None = None
    assess_at: float = 0.0


@dataclass(eq=False)
class Link:
    """The link of a shop to its head office."""

    rules: LinkRules
    shop: End
    office: End
    world: World
    on_token: Callable[[str], Awaitable[object]]
    """Called with each renewed token."""
    on_change: Callable[[RuleStatus], object]
    """Called when the state of a rule, or its reason, has changed."""
    report_s: float = REPORT_S
    contact: float = 0.0
    """When head office has last answered a report, in seconds since the epoch."""

    def __post_init__(self) -> None:
        self._tasks = [_Task(self._transfer(rule)) for rule in self.rules.rules()]
        self._choices: dict[str, Choice] = {}
        self._chosen: dict[End, dict[str, Choice]] = {}
        self._cut = ""
        """Why head office cannot be reached.  Meanwhile only the reports dial it."""

    def _transfer(self, rule: Rule) -> Transfer:
        ends = [self.office, self.shop]
        source, target = reversed(ends) if rule.starts_at_shop else ends
        return (Mirror if rule.is_mirror else Queue)(rule, source, target, self.world)

    def loops(self) -> list[Coroutine[Any, Any, None]]:
        """Return the endless coroutines of the link; cancel them to stop it."""
        reports = self._report_to(self.office), self._report_to(self.shop)
        return [*reports, *map(self._keep, self._tasks)]

    def _backoff_s(self, failures: int, limit_s: float) -> float:
        longest_s: float = min(RETRY_S * 2.0 ** min(failures, 20), limit_s)
        return longest_s * self.world.rng.uniform(0.2, 1)

    async def _keep(self, task: _Task) -> None:
        transfer, world, failures = task.transfer, self.world, 0
        while True:
            try:
                await self._try(task)
            except (ConditionFailed, Closed):
                pass  # Nothing is wrong: the next try reads the record again.
            except KVSError as error:
                failures = failures + 1 if transfer.advances == task.advances else 0
                task.error, task.advances = error, transfer.advances
                if isinstance(error, _UNREACHABLE):
                    failures = 0
                    self._note_cut(error)
            is_held = isinstance(task.error, WritesMissing) and not self._cut
            limit_s = HELD_MAX_S if is_held else min(RETRY_MAX_S, self.report_s)
            until = world.now() + self._backoff_s(failures, limit_s)
            had_choice = transfer.hold_id in self._choices
            while self._cut or world.now() < until:
                await world.sleep(world.rng.uniform(0, LOOK_S))
                if transfer.hold_id in self._choices and not (had_choice or self._cut):
                    break

    def _note_cut(self, error: KVSError) -> None:
        # The first error says most: the others come from closing the connections.
        if not self._cut:
            self._cut = str(error)
            for task in self._tasks:  # Head office may be another one afterwards.
                task.transfer.interrupt()
                task.assess_at = 0

    async def _try(self, task: _Task) -> None:
        transfer, world = task.transfer, self.world
        try:
            await transfer.run(self._choices)
        except WritesMissing:
            began = world.now()
            is_new = task.hold is None or task.hold.id != transfer.hold_id
            if is_new or began >= task.assess_at:
                task.hold = replace(await transfer.assess(), counted_at=world.wall_s())
                task.assess_at = began + ASSESS_FACTOR * (world.now() - began)
            raise

    def _status(self, task: _Task) -> RuleStatus:
        transfer = task.transfer
        if transfer.advances != task.advances:
            task.error = task.hold = None
        hold = task.hold if transfer.hold_id not in self._choices else None
        reason = str(task.error or transfer.trouble)
        since = transfer.busy_since
        is_late = since is not None and self.world.now() - since >= BEHIND_S
        state: State = (
            "behind" if reason or is_late or not transfer.advances else "live"
        )
        if self._cut:
            state, reason = "cut", self._cut
        elif hold:
            state = "held"
        elif isinstance(task.error, (*_UNREACHABLE, WritesMissing)):
            reason = ""  # That is over.
        return RuleStatus(transfer.rule, state, reason[:1000], transfer.waiting, hold)

    async def _report_to(self, end: End) -> None:
        """Tell an end of each change of the state, and at least every ``report_s``."""
        world, is_office, failures = self.world, end is self.office, 0
        told: list[RuleStatus] = []
        due, contact = world.now(), self.contact
        while True:
            rules = [*map(self._status, self._tasks)]
            gist = [replace(one, waiting=0) for one in rules]
            is_news = self._cut if is_office else contact != self.contact
            if gist != told or is_news or world.now() >= due:
                contact = self.contact
                try:
                    await self._report(end, rules)
                except KVSError as error:
                    failures += 1
                    if is_office and isinstance(error, _UNREACHABLE):
                        self._note_cut(error)
                        self._cut = str(error)
                    limit_s = min(RETRY_MAX_S, self.report_s)
                    await world.sleep(self._backoff_s(failures, limit_s))
                    continue
                if not is_office:
                    self._announce(told, gist)
                held_s = HELD_REPORT_S if is_office else HELD_LOOK_S
                is_held = any(one.hold for one in rules)
                every_s = min(self.report_s, held_s) if is_held else self.report_s
                told, due, failures = gist, world.now() + every_s, 0
            await world.sleep(LOOK_S)

    async def _report(self, end: End, rules: list[RuleStatus]) -> None:
        if is_back := end is self.office and bool(self._cut):
            # If this report arrives, the line is back.
            rules = [replace(one, state="behind", reason="") for one in rules]
        report = Report(RELEASE, self.report_s, self.contact, rules, is_back)
        answer = await end.ask(report)
        self._chosen[end] = answer.choices
        self._choices.clear()
        for choices in self._chosen.values():
            self._choices.update(choices)
        if end is self.office:
            self.contact = self.world.wall_s()
            if answer.wait_s > 0:
                self._cut = "many shops return at once; this one waits for its turn"
                await self.world.sleep(min(answer.wait_s, 2 * self.report_s))
            self._cut = ""
        if answer.token:
            with suppress(KVSError):  # The next report brings it again.
                await self.on_token(answer.token)

    def _announce(self, before: list[RuleStatus], now: list[RuleStatus]) -> None:
        known = {(one.rule, one.state, one.reason) for one in before}
        for one in now:
            if (one.rule, one.state, one.reason) not in known:
                self.on_change(one)
