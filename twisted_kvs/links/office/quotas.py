"""
Says which keys count for the quota of a shop, and asks the primary for their size.

These are the keys that the shop fills: its pushed keys, with the parts of a large value
that is on its way, and the lists to which only this shop sends.  The primary enforces
the quota (``eviction/quotas.py``).
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Any

from twisted.internet.defer import TimeoutError as DeferredTimeoutError
from twisted.internet.task import deferLater

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.keys.databases import encoded_key, ranges_of
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.core.keys.validation import stored_key
from twisted_kvs.core.messages.quotas import Holding, Quota, UsageQuestion
from twisted_kvs.links.calls.base import Call, RuleCall
from twisted_kvs.links.calls.mirrors import Apply
from twisted_kvs.links.ends.mirrors import MirrorEnd
from twisted_kvs.links.ends.room_questions import ask_usage
from twisted_kvs.links.ends.store import LinkStore, shielded
from twisted_kvs.links.fleet.shops import Shop

IDLE_AGE_MAX_S = 300.0
"""The metrics renew a size only when it is this old, so an idle fleet costs little."""
SHOPS_MAX = 100
"""How many shops one request asks about."""
POLLS, POLL_S = 5, 0.1
"""How often, and after which pause, a status asks again for the counts that it has
started."""
WAIT_MAX_S = 2.0
"""A status must also work without a primary; it then lacks the sizes."""


def store_for(store: LinkStore, shop: Shop, call: Call[Any]) -> LinkStore:
    """Return the store for one call of a shop, which enforces the shop's quota."""
    if not (shop.quota and isinstance(call, RuleCall) and _is_own(call.rule)):
        return store
    rules = dict.fromkeys([call.rule, *filter(_is_own, shop.rules())])
    holdings = tuple(_holding(store, shop.name, rule) for rule in rules)
    end, replaces = MirrorEnd(store, shop.name, call.rule), None
    if isinstance(call, Apply) and call.is_part and call.changes:
        name = call.changes[0].name
        replaces = Holding(end.key(name)) if end.name_fits(name) else None
    return LinkStore(store.node, Quota(shop.name, shop.quota, holdings, replaces))


def _is_own(rule: Rule) -> bool:
    return rule.starts_at_shop and not rule.is_shared


def _holding(store: LinkStore, shop: str, rule: Rule) -> Holding:
    name = rule.name_at(shop)
    if not rule.is_mirror:
        return Holding(stored_key(rule.db, name))
    parts = stored_key(rule.db, MirrorEnd(store, shop, rule).temporary_name)
    return Holding(parts, ranges_of(encoded_key(rule.db, name)))


async def sizes_of(
    store: LinkStore, shops: Collection[Shop], age_max_s: float
) -> dict[str, int]:
    """Return what each shop keeps at head office, unless that is unknown yet."""
    sizes: dict[str, int] = {}
    if shops:
        asking = shielded(_ask(store, [*shops], age_max_s, sizes))
        with suppress(KVSError, DeferredTimeoutError):
            await asking.addTimeout(WAIT_MAX_S, store.node.runtime.clock)
    return dict(sizes)


async def _ask(
    store: LinkStore, shops: list[Shop], age_max_s: float, sizes: dict[str, int]
) -> None:
    # Only an operator waits for new counts, and only for those of a small fleet.
    polls = POLLS * (age_max_s < IDLE_AGE_MAX_S and len(shops) <= SHOPS_MAX)
    for start in range(0, len(shops), SHOPS_MAX):
        await store.node.runtime.turn.wait_for_time()
        quotas = tuple(_quota_of(store, one) for one in shops[start:][:SHOPS_MAX])
        for poll in range(polls + 1):
            question = UsageQuestion(quotas, IDLE_AGE_MAX_S if poll else age_max_s)
            usages = await ask_usage(store.node, question)
            for quota, usage in zip(quotas, usages, strict=True):
                if usage.bytes is not None:
                    sizes[quota.name] = usage.bytes
            if poll == polls or not any(one.is_counting for one in usages):
                break
            await deferLater(store.node.runtime.clock, POLL_S)


def _quota_of(store: LinkStore, shop: Shop) -> Quota:
    own = [_holding(store, shop.name, one) for one in shop.rules() if _is_own(one)]
    return Quota(shop.name, shop.quota, tuple(own))
