"""
What mirrors and queues have in common: their two ends, their clocks and their status.

A transfer carries out one rule of a link, from its source to its target.  If going on
could delete or repeat data, the rule holds: it waits for an operator's choice.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from random import Random
from typing import NamedTuple

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.links.calls.ends import ROLES, End, Feed
from twisted_kvs.links.calls.mirrors import Follow
from twisted_kvs.links.calls.reports import Choice, Hold

FRESH_S = 2.0
"""A rule has caught up if its target has all changes but those of this long."""
REFUSED_BYTES_PER_S = 100
"""A rule spends at most about this much of the line on sending refused data again."""


def retry_after_s(refused_bytes: int) -> float:
    """Return how long refused data waits if the target cannot say when it would fit."""
    return refused_bytes / REFUSED_BYTES_PER_S


class World(NamedTuple):
    """The clocks and the random generator of a link."""

    now: Callable[[], float]
    wall_s: Callable[[], float]
    sleep: Callable[[float], Awaitable[object]]
    rng: Random

    def new_id(self) -> str:
        return f"{self.rng.getrandbits(64):016x}"


@dataclass(eq=False)
class Terms:
    """What all rules of a link share."""

    batch_bytes: int = 2**20
    """How many bytes of keys or elements, before compression, a batch should have."""
    origin: str = ""
    """The shop's cluster, for ``Progress.origins``; empty while it has no identity."""


@dataclass(eq=False)
class Transfer:
    """Carries out one rule of a link: a mirrored prefix or a moved list."""

    rule: Rule
    source: End
    target: End
    world: World
    terms: Terms
    added_by: str = ""
    """The change or the file that has added the rule.  A choice or a batch from before
    a drop must not count after the rule's return."""

    def __post_init__(self) -> None:
        self.source_role = ROLES[self.rule.starts_at_shop]
        self.target_role = ROLES[not self.rule.starts_at_shop]
        self.busy_since: float | None = self.world.now()
        """Since when the target lacks something; None if it has everything."""
        self.waiting = 0
        self.stuck_reason = ""
        """Why the transfer is stuck, although it has not ended."""
        self.progress_count = 0
        """How often the transfer has made progress.  When it grows, the link stops
        reporting the last error."""
        self.hold_id = ""
        """How the id of the ``Hold`` begins if ``run`` raises ``WritesMissing`` now."""
        self.needs_count = False
        """Whether the last result of ``count`` may be outdated."""
        self.is_resuming = False
        """Whether the rule has taken a choice for its hold, and carries it out."""
        self.checkpoint = ""
        """For a mirror: the checkpoint of the source that the target has reached, apart
        from the ``waiting`` keys; empty until that is known."""
        self.checks_asked = self.checks_done = 0
        """How many checks were asked for, and how many of these requests are met.  A
        check meets only the requests from before its beginning."""
        self.repaired = 0
        """How many keys the checks have copied again or deleted."""
        self.hides_target = False
        """Whether head office may not see the keys that a new mirror finds in the shop.
        It then gets no names, and only a choice in the shop ends the hold."""
        self.first_hold_id = self._hold_id_of([])
        """The ``hold_id`` of a mirror without a record."""
        self._feed: Feed | None = None

    async def run(self, choices: Mapping[str, Choice]) -> None:
        """
        Transfer until an error; it is safe to cancel this, and to run it again.

        :param choices: what operators have chosen, by the id of the hold.
        :raises WritesMissing: if going on could delete or repeat data.
        """
        raise NotImplementedError  # Mirror and Queue implement it.

    async def count(self) -> Hold:
        """After ``WritesMissing``, count what going on would delete or repeat."""
        self.needs_count = False
        try:
            return await self._assess()
        except KVSError:
            self.needs_count = True
            raise

    async def _assess(self) -> Hold:
        raise NotImplementedError  # Mirror and Queue implement it.

    def ask_for_count(self) -> None:
        self.needs_count = True

    def set_resuming(self, is_resuming: bool) -> None:
        self.is_resuming = is_resuming

    def first_choices(self, choices: Iterable[str]) -> list[str]:
        """Return the ids of the choices for the hold of a mirror without a record."""
        return [one for one in choices if one.startswith(self.first_hold_id)]

    def set_hides_target(self, hides_target: bool) -> None:
        self.hides_target = hides_target

    def count_repair(self) -> None:
        self.repaired += 1

    def ask_for_check(self) -> None:
        """
        Let a mirror compare the keys of its ends; it is behind until that is done.
        """

    def interrupt(self) -> None:
        """
        End a ``run`` that waits for changes, so that the next run compares the ends.
        """
        self.busy_since = -math.inf  # The rule is behind until that comparison.
        if self._feed is not None:
            self._feed.close()

    async def _follow(
        self, since: str = "", *, with_patches: bool = False, past: str = ""
    ) -> Feed:
        call = Follow(self.rule, since, with_patches, past)
        self._feed = await self.source.follow(call)
        return self._feed

    def _advance(self, *, is_done: bool) -> None:
        self.progress_count += 1
        if is_done:
            self.busy_since = None
        else:
            self._note_work()

    def _note_work(self) -> None:
        """Note that the target lacks something, before a call that may take long."""
        if self.busy_since is None:
            self.busy_since = self.world.now()

    def _set_hold_id(self, ids: Iterable[str]) -> None:
        self.hold_id = self._hold_id_of(ids)

    def _hold_id_of(self, ids: Iterable[str]) -> str:
        text = "\n".join([self.rule.id + self.added_by, *sorted(ids)])
        return hashlib.sha256(text.encode()).hexdigest()[:16]
