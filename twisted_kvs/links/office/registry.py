"""
Stores head office's record of each shop, so that no two changes miss each other.

Two operators, at two nodes, let ``outlet`` and ``shop7`` each receive the same list
``tasks``.  Only one shop may, but each request finds the list free.  A condition on the
shop's own record would not help, since the two requests write different records.

So each write of a record also writes the key ``SHOPS_VERSION``, on the condition that
this key is as it was before the records were read.  The slower request fails that
condition.  ``updating`` runs it again, and it then finds the other rule and is refused.

``Office`` calls ``shop_of`` for each call of a shop, and ``FleetCommands`` calls
``updating``.  The case is ``test_two_operators`` in ``tests/links/test_registry.py``.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TypeVar

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import DeferredLock
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.errors import (
    BadConfiguration,
    ConditionFailed,
    Overloaded,
    Unauthorized,
)
from twisted_kvs.core.keys.databases import encoded_key
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.links.calls.reports import Report, Route, Setup
from twisted_kvs.links.ends.setups import forgetting
from twisted_kvs.links.ends.store import (
    LinkStore,
    decoded,
    record_key,
    shielded,
    value_of,
)
from twisted_kvs.links.fleet import changes
from twisted_kvs.links.fleet.shops import Shop
from twisted_kvs.links.linked_keys import SHOPS, SHOPS_VERSION

BATCH_WRITES = 100
"""A change of all shops goes in batches, so that other clients need not wait."""
KNOWN_S = 5.0
"""For so long the first contacts of new shops share one reading of the records."""
TRIES_MAX = 5
_T = TypeVar("_T")


@dataclass
class Records:
    """The records of all shops, and the ETags on which a write depends."""

    shops: dict[str, Shop] = field(default_factory=dict)
    etags: dict[str, str] = field(default_factory=dict)
    """
    The ETag of each record by shop; missing after this node has written the record.
    """
    version: str = ""
    read_at: float = -math.inf


class Registry:
    """The shops of this cluster."""

    _log = Logger()

    def __init__(self, store: LinkStore) -> None:
        self.store, self._lock, self._known = store, DeferredLock(), Records()

    async def shop(self, name: str) -> Shop | None:
        read = await self.store.read(SHOPS + name)
        return decoded(value_of(read), Shop)

    async def version(self) -> str:
        """Return an ETag that changes with each write of any shop's record."""
        return (await self.store.read(SHOPS_VERSION)).etag

    async def read(self) -> Records:
        """Return the records of all shops, also of removed ones."""
        records = Records(version=await self.version())
        records.read_at = self.store.node.runtime.now()
        for entry in await self.store.entries(encoded_key(0, SHOPS.encode())):
            if (shop := decoded(entry.value, Shop)) and shop.name:
                records.shops[shop.name], records.etags[shop.name] = shop, entry.etag
        return records

    async def shop_of(self, token: LinkToken) -> Shop:
        """Return the record of a calling shop; a new file replaces its rules."""
        shop = await self.shop(token.sub)
        if shop is not None and _is_known(shop, token):
            return shop
        return await shielded(
            self.updating(lambda records: self._introduce(records, token), KNOWN_S)
        )

    async def _introduce(self, records: Records, token: LinkToken) -> Shop:
        shop = records.shops.get(token.sub)
        if shop is not None and _is_known(shop, token):
            return shop
        try:
            token.rules.check()
        except BadConfiguration as error:
            raise Unauthorized(f"the token has invalid rules: {error}") from None
        shop = changes.introduced(records.shops, token.rules, token.iat)
        await self.write(records, [shop])
        for _, why in shop.refused:
            self._log.warn("a rule of a new file is refused: {why}", why=why)
        return shop

    async def updating(
        self, update: Callable[[Records], Awaitable[_T]], age_s: float = 0.0
    ) -> _T:
        """
        Run a function that writes records; run it again if another node was faster.

        :param age_s: how long ago the records may have been read for its first run.
        """
        has_to_wait = self._lock.locked
        async with self._lock:
            if has_to_wait:
                # A release runs the next caller at once.  A hundred callers that find
                # nothing to write would exceed the limit of the stack.
                await deferLater(self.store.node.runtime.clock, 0)
            for _ in range(TRIES_MAX):
                is_old = self.store.node.runtime.now() - self._known.read_at >= age_s
                if is_old or self._known.version != await self.version():
                    self._known = await self.read()
                with suppress(ConditionFailed):
                    return await update(self._known)
                await self.store.read(SHOPS_VERSION, asks_all=True)  # Catch up.
                age_s = 0.0
        raise Overloaded("other nodes keep changing the links; try again")

    async def write(self, records: Records, shops: Iterable[Shop]) -> None:
        """Store new records, and admit the refused rules that overlap no more."""
        new = {one.name: one for one in shops if one != records.shops.get(one.name)}
        # Skip the search if all shops are new: they end no overlap, and a thousand may
        # make their first contact at once.
        if not new or any(name in records.shops for name in new):
            new |= {one.name: one for one in changes.admitted(records.shops | new)}
        batch, writes = list[Shop](), list[Write]()
        for number, shop in enumerate(new.values(), 1):
            if old := records.shops.get(shop.name):
                now = self.store.node.runtime.wall_us()
                shop = replace(shop, changed_at=max(now, old.changed_at + 1))
            batch.append(shop)
            writes += self._writes(records, shop)
            if len(writes) >= BATCH_WRITES or number == len(new):
                await self._write_batch(records, batch, writes)
                batch, writes = [], []

    def _writes(self, records: Records, shop: Shop) -> list[Write]:
        etag, old = records.etags.get(shop.name), records.shops.get(shop.name)
        expects = (etag,) if etag else None
        writes = [Write(SHOPS + shop.name, msgspec.json.encode(shop), expects)]
        # Forget a new mirror, too: an import may have brought its old record back.
        for rule in sorted(_pushes(old) ^ _pushes(shop), key=str) if old else ():
            writes += forgetting(self.store, shop.name, rule)
        if shop.state != "linked":
            writes.append(Write(record_key("report", shop.name)))
        elif old and old.state == "revoked":
            # Its keys were ordinary ones meanwhile, so its mirrors must compare them.
            writes.append(
                Write(record_key("check", shop.name), b"%d" % shop.changed_at)
            )
        return writes

    async def _write_batch(
        self, records: Records, shops: Collection[Shop], writes: list[Write]
    ) -> None:
        await self.store.node.runtime.turn.wait_for_time()
        expects = (records.version,) if records.version else ()
        version = Write(SHOPS_VERSION, b"0", expects)
        records.version = await self.store.write(version, *writes)
        for shop in shops:
            records.shops[shop.name] = shop
            records.etags.pop(shop.name, None)

    async def store_ca(self, certificates: str) -> None:
        key = record_key("ca", changes.ca_id(certificates))
        await self.store.write(Write(key, msgspec.json.encode(certificates)))

    async def setup_for(self, shop: Shop, report: Report) -> Setup | None:
        """Return the setup of a shop, if it is to replace the one in the report."""
        if shop.standing(report)[0] != "pending":
            return None
        ca = ""
        if shop.ca_id:
            read = await self.store.read(record_key("ca", shop.ca_id))
            if not (ca := decoded(value_of(read), str) or ""):
                return None  # An import has not brought it back yet.
        rules = LinkRules.of(shop.name, shop.wanted())
        return Setup(shop.setup_id, rules, Route(shop.office, ca), shop.added_by)


def _pushes(shop: Shop) -> set[Rule]:
    """Return the mirrors that keep their records at head office."""
    rules = *shop.rules(), *(shop.former if shop.state == "revoked" else ())
    return {one for one in rules if one.kind == "push"}


def _is_known(shop: Shop, token: LinkToken) -> bool:
    """Whether a record is for the file of a token; raise if that file is refused."""
    if shop.issued > token.iat:
        raise Unauthorized(f"a newer file of {token.sub} has replaced this one")
    if shop.issued == token.iat and shop.state == "removed":
        raise Unauthorized(f"{token.sub} was removed, and needs a new file")
    return shop.issued == token.iat and shop.state == "linked"
