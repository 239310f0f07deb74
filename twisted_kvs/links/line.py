"""The line to head office, as the rules of a link use it, without I/O."""

from __future__ import annotations

from dataclasses import dataclass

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

    async def ask(self, call: Call[Answer]) -> Answer:
        return await self.office.ask(call)

    async def follow(self, call: Follow) -> Feed:
        return await self.office.follow(call)
