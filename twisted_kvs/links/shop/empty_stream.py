"""
Keeps a stream to head office open for a shop that only pushes and sends.

Such a shop makes no call while it is idle.  Neither end would then notice a cut before
the next report, and both would say "live".  The end of a stream tells them at once
(``office/presence.py``).  A rule that is held, paused or behind may have no stream
either.  This module does no I/O.

The case is ``test_a_shop_that_only_sends`` in ``links/test_hang_ups.py``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import dataclass

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.links.calls.ends import Closed, End
from twisted_kvs.links.calls.mirrors import Follow

from .transfer import World
from .tries import UNREACHABLE

POLL_S, REFUSED_S = 1.0, 240.0
"""How often the link looks whether it needs the stream, and how long it waits after a
refusal."""


@dataclass(eq=False)
class EmptyStream:
    """A stream without changes."""

    office: End
    world: World
    sit_out: Callable[[KVSError], Awaitable[None]]
    """Tells the link that head office is unreachable, and waits until it is back."""
    is_open: bool = False

    async def keep_open(self, needed_for: Callable[[], Rule | None]) -> None:
        """:param needed_for: returns a rule to name, or None if no stream is needed."""
        while True:
            await self.world.sleep(POLL_S)
            try:
                if rule := needed_for():
                    await self._read(rule, needed_for)
            except UNREACHABLE as outage:
                await self.sit_out(outage)
            except Closed:
                continue
            except KVSError:
                await self._wait_after_refusal(needed_for)

    async def _read(self, rule: Rule, needed_for: Callable[[], Rule | None]) -> None:
        with closing(await self.office.follow(Follow(rule, is_empty=True))) as feed:
            self.is_open = True
            try:
                while needed_for() == rule:
                    await feed.next(POLL_S)
            finally:
                self.is_open = False

    async def _wait_after_refusal(self, needed_for: Callable[[], Rule | None]) -> None:
        refused, until = needed_for(), self.world.now() + REFUSED_S
        while needed_for() == refused and self.world.now() < until:
            await self.world.sleep(POLL_S)
