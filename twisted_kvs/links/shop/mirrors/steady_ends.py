"""
Lets the count for a held mirror outlast cuts of the line, but no restore.

A shop has 64 kbit/s, and its line is cut every 15 s.  To compare 12,000 keys takes
longer.  If each cut began the count anew, the rule would never show its hold, and no
choice would ever pass.  So a read is repeated when the line is back.

But the source may have been restored meanwhile, and the keys that were counted before
the cut would then be counted wrongly.  So a count begins with ``present``, and ends
with ``confirm``.  This module does no I/O.

The cases are in ``LongChoiceTests`` in ``links/test_choices.py``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import dataclass

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.requests import NOW
from twisted_kvs.links.calls.base import Answer, Call, RuleCall
from twisted_kvs.links.calls.ends import End, Feed
from twisted_kvs.links.calls.mirrors import FindMissing, Follow
from twisted_kvs.links.shop.transfer import Transfer
from twisted_kvs.links.shop.tries import UNREACHABLE


@dataclass(eq=False)
class SteadyEnd:
    """An ``End`` whose reads wait for the end of an outage."""

    end: End
    sit_out: Callable[[KVSError], Awaitable[None]]

    async def ask(self, call: Call[Answer]) -> Answer:
        is_read = isinstance(call, RuleCall) and call.is_repeatable
        while True:
            try:
                return await self.end.ask(call)
            except UNREACHABLE as outage:
                if not is_read:
                    raise
                await self.sit_out(outage)

    async def follow(self, call: Follow) -> Feed:
        return await self.end.follow(call)


async def present(transfer: Transfer) -> str:
    """Return a checkpoint with all writes that the source has now."""
    with closing(await transfer.source.follow(Follow(transfer.rule, NOW))) as feed:
        page = await feed.next()
    assert page is not None, "without a limit, a feed waits for its page"
    return page.checkpoint


async def confirm(transfer: Transfer, checkpoint: str) -> None:
    """Raise ``WritesMissing`` unless the source has all writes of a checkpoint."""
    await transfer.source.ask(FindMissing(transfer.rule, checkpoint, []))
