"""Carries out ``kvs link set`` and ``kvs link rm`` at head office."""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from twisted_kvs.core.errors import BadConfiguration, BadRequest
from twisted_kvs.core.keys.databases import encoded_key
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.core.keys.validation import stored_key
from twisted_kvs.core.messages.link_changes import (
    ChangedLink,
    ChangedLinks,
    LinkChange,
    LinkRemoval,
)
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.links.authorities import check_ca
from twisted_kvs.links.calls.reports import Route
from twisted_kvs.links.ends.reports import LinkReports
from twisted_kvs.links.ends.store import record_key
from twisted_kvs.links.fleet import changes
from twisted_kvs.links.fleet.edits import CommonSetup
from twisted_kvs.links.fleet.overlaps import Claim, claims_of, overlaps
from twisted_kvs.links.fleet.shops import Shop
from twisted_kvs.links.link_file import check_route

from .registry import BATCH_WRITES, Records, Registry

DELETING_S = 2.0
"""A request deletes keys for about so long; the next one goes on."""


@dataclass(frozen=True)
class FleetCommands:
    """What operators can do with the shops of this cluster."""

    registry: Registry
    reports: LinkReports

    async def change(self, change: LinkChange) -> ChangedLinks:
        try:
            check_route(Route(tuple(change.office), change.ca))
            if change.ca:
                check_ca(change.ca, self.registry.store.node.runtime.wall_us() / 1e6)
            for rule in *change.add, *change.drop:
                rule.check()
        except BadConfiguration as error:
            raise BadRequest(str(error)) from None
        return await self.registry.updating(partial(self._change, change))

    async def _change(self, change: LinkChange, records: Records) -> ChangedLinks:
        registry, runtime = self.registry, self.registry.store.node.runtime
        known = records.shops | {s.name: s for s in await registry.caught_up(records)}
        linked = {n: one for n, one in known.items() if one.state == "linked"}
        shops, reports = _chosen(linked, change), await self.reports.last_reports()
        if not shops and registry.store.node.settings.link:
            raise BadRequest("this cluster is a shop; run this at head office")
        changes.check_drops(shops, change, records.common)
        edits = changes.edits_of(change, await registry.members(), runtime.wall_us())
        common = records.common.after(edits * change.all, now_us=runtime.wall_us())
        updated, answers = [], []
        for old in shops:
            await runtime.turn.wait_for_time()
            report = reports.get(old.name)
            new = changes.changed(old, change, edits, report, registry.ids)
            updated.append(replace(new, common_at=common.changed_at))
            answers.append(changes.described(old, new, change, report))
        changes.check_overlaps(known, updated)
        if change.all:
            changes.check_common(common, change)
        if not change.dry_run:
            if change.ca:
                await registry.store_ca(change.ca)
            await registry.write_common(records, common)
            await registry.write(records, updated)
        return ChangedLinks(links=answers, for_all=common.lines())

    async def forget(self, names: list[str]) -> None:
        """Mark shops as revoked: their keys become ordinary, and their setups stay."""

        async def revoke(records: Records) -> None:
            shops = [records.shops[name] for name in names if name in records.shops]
            linked = [one for one in shops if one.state == "linked"]
            revoked = [changes.retired(one, "revoked") for one in linked]
            await self.registry.write(records, revoked)

        await self.registry.updating(revoke)

    async def remove(self, removal: LinkRemoval) -> ChangedLinks:
        return await self.registry.updating(partial(self._remove, removal))

    async def _remove(self, removal: LinkRemoval, records: Records) -> ChangedLinks:
        shops = _chosen(records.shops, removal)
        removed = {one.name: await self._removed(one) for one in shops}
        owned = [
            Claim(shop.name, rule)
            for shop in removed.values()
            for rule in shop.former
            if removal.delete_keys and rule.kind in ("push", "receive")
        ]
        # Another shop may have got these keys since this one was removed.
        others = claims_of((records.shops | removed).values())
        others = [one for one in others if one.rule.kind != "pull"]
        taken = overlaps([*owned, *others])
        answers = {
            one.name: ChangedLink(one.name, ["remove"] * (one.state != "removed"), [])
            for one in shops
        }
        for claim in owned:
            if claim in taken:
                answers[claim.shop].warnings.append(f"the keys stay: {taken[claim]}")
            else:
                answers[claim.shop].changes.append(f"delete {_pattern(*claim)}")
        deleted, has_more = 0, False
        common = records.common
        if removal.all and common.edits:
            now_us = self.registry.store.node.runtime.wall_us()
            common = CommonSetup(changed_at=max(now_us, common.changed_at + 1))
        if not removal.dry_run:
            await self.registry.write_common(records, common)
            await self.registry.write(records, removed.values())
            deleted, has_more = await self._delete([c for c in owned if c not in taken])
        return ChangedLinks(
            links=[*answers.values()],
            for_all=common.lines(),
            deleted_keys=deleted,
            has_more=has_more,
        )

    async def _removed(self, shop: Shop) -> Shop:
        """
        Return a shop's record after its removal.

        A ``--push`` that has never run owns no keys, so ``former`` leaves it out.
        """
        if shop.state == "removed":
            return shop
        store, shop = self.registry.store, changes.retired(shop, "removed")
        await store.node.runtime.turn.wait_for_time()
        pushes = [one for one in shop.former if one.kind == "push"]
        keys = {one: record_key("mirror", shop.name, one) for one in pushes}
        present = await store.etags([*keys.values()])
        former = [one for one in shop.former if one not in keys or keys[one] in present]
        return replace(shop, former=tuple(former))

    async def _delete(self, claims: list[Claim]) -> tuple[int, bool]:
        """Delete keys for a while; return their number, and whether more are left."""
        store, deleted = self.registry.store, 0
        now = store.node.runtime.now
        began, until = now(), math.inf
        async with aclosing(self._batches(claims)) as batches:
            async for keys in batches:
                if now() >= until:
                    return deleted, True
                if not deleted:
                    # Each request searches from the first shop.  Delete for at least as
                    # long, or the searches would grow with the square of the fleet.
                    until = now() + max(DELETING_S, now() - began)
                await store.write(*map(Write, keys))
                deleted += len(keys)
        return deleted, False

    async def _batches(self, claims: list[Claim]) -> AsyncGenerator[list[str], None]:
        """Yield the keys of some rules; the caller must delete each batch."""
        store = self.registry.store
        lists = [stored_key(r.db, r.name_at(s)) for s, r in claims if not r.is_mirror]
        for start in range(0, len(lists), BATCH_WRITES):
            await store.node.runtime.turn.wait_for_time()
            if present := await store.etags(lists[start : start + BATCH_WRITES]):
                yield [*present]
        for shop, rule in claims:
            while rule.is_mirror and (keys := await self._some_keys(shop, rule)):
                yield keys

    async def _some_keys(self, shop: str, mirror: Rule) -> list[str]:
        store = self.registry.store
        await store.node.runtime.turn.wait_for_time()
        prefix = encoded_key(mirror.db, mirror.name_at(shop))
        cursor: str | None = ""
        while cursor is not None:
            page = await store.listing(prefix, cursor)
            if page.entries:
                return [one.key for one in page.entries[: 4 * BATCH_WRITES]]
            cursor = page.next
        return []


def _pattern(shop: str, rule: Rule) -> str:
    database = f" in database {rule.db}" if rule.db else ""
    return f"{rule.name_at(shop).decode()}{'*' * rule.is_mirror}{database}"


def _chosen(shops: Mapping[str, Shop], asked: LinkChange | LinkRemoval) -> list[Shop]:
    if bool(asked.links) == asked.all:
        raise BadRequest("expected the names of some links, or all")
    if unknown := {*asked.links} - shops.keys():
        raise BadRequest(
            f"there is no shop {min(unknown)!r:.100}; head office knows a shop from "
            "its first contact until it is removed or revoked"
        )
    return [shops[name] for name in sorted({*asked.links} or shops)]
