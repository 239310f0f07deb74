"""
Keeps a link from writing keys while an import restores them.

An import pauses the rules whose keys it writes, by storing the key ``PAUSE``.  Reading
that key at the start of a call is not enough.  A call with orders finds no pause, and
waits for another member.  Meanwhile an import begins, and replaces the list ``orders``.
The call would then add orders that the backup's record of the queue does not know.

So each write of a call, except a mirror's fullest batch, has the condition that
``PAUSE`` is unchanged.  The late call fails with ``ConditionFailed``, and its orders
stay in the shop.

``LocalEnd`` calls ``unpaused`` for each call of a rule.  The case is
``test_call_in_flight`` in ``links/test_imports.py``.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from twisted_kvs.core.errors import Paused
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.core.messages.requests import WRITES_MAX, Write
from twisted_kvs.links.pause import PAUSE, Pause
from twisted_kvs.links.status import StoredReport

from .store import Command, LinkStore, Record


async def unpaused(store: LinkStore, shop: str, rule: Rule) -> LinkStore:
    """Return the store for one call of a rule, or raise ``Paused``."""
    read = await store.read(PAUSE)
    if read.version and (why := Pause.decode(read.version.value).reason(shop, rule)):
        raise Paused(why)
    return FencedStore(store, Record(PAUSE, [], read.etag).condition)


def with_pause(stored: StoredReport, shop: str, pause: Pause) -> StoredReport:
    """Return a report that names the pause, which idle and held rules notice late."""
    rules = [
        replace(one, state="held" if one.state == "held" else "behind", reason=why)
        if one.state != "cut" and (why := pause.reason(shop, one.rule))
        else one
        for one in stored.report.rules
    ]
    return replace(stored, report=replace(stored.report, rules=rules))


class FencedStore(LinkStore):
    """A store whose writes have one more condition."""

    def __init__(self, store: LinkStore, fence: Write) -> None:
        super().__init__(store.node, store.quota)
        self._store, self._fence = store, fence

    async def room(self, *, for_mirror: bool) -> int:
        return await self._store.room(for_mirror=for_mirror)

    async def write(self, *writes: Write, **options: Any) -> str:
        # A mirror's fullest batch has no room for the condition.  The check after the
        # import repairs what such a batch has written too late.
        fence = [self._fence] * (len(writes) < WRITES_MAX)
        return await self._store.write(*writes, *fence, **options)

    async def run(
        self, *commands: Command, only_if: tuple[Write, ...] = (), **options: Any
    ) -> list[Any]:
        # Commands without a condition only read, and need no primary.
        only_if = only_if and (*only_if, self._fence)
        return await self._store.run(*commands, only_if=only_if, **options)
