"""The line to head office, as the rules of a link use it, without I/O."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.keys.link_rules import Rule

from .calls.base import Answer, Call
from .calls.ends import End, Feed
from .calls.mirrors import Follow
from .transfer import Terms, World


@dataclass(eq=False)
class Line:
    """Head office as an ``End``."""

    office: End
    world: World
    terms: Terms
    sit_out: Callable[[KVSError], Awaitable[None]]
    """Tells the link that head office is unreachable, and waits until it is back."""

    def busy_s(self, rule: Rule) -> float:
        """Return for how long a message of a rule has been travelling in pieces."""
        return 0.0

    async def ask(self, call: Call[Answer]) -> Answer:
        return await self.office.ask(call)

    async def follow(self, call: Follow) -> Feed:
        return await self.office.follow(call)
