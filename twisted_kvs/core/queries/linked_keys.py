"""
Knows which keys belong to links: these are never evicted or flushed, and only their
owner may write them.

A shop's node has the rules in its settings.  Head office stores the rules of each shop
when the shop first connects, and its replicas read the rules from the store.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from itertools import takewhile

import msgspec

from twisted_kvs.core.causality import Dot
from twisted_kvs.core.errors import OwnedByLink
from twisted_kvs.core.keys.databases import DATABASES, database_and_name, in_words
from twisted_kvs.core.keys.link_pause import scope_of
from twisted_kvs.core.keys.link_rules import KINDS, QUEUES, RECORDS, LinkRules
from twisted_kvs.core.replica.pending import PendingSiblings
from twisted_kvs.core.versions import visible

SHOPS = f"{RECORDS}shop:"
"""This prefix and a shop's name are the key of the shop's rules at head office."""
SHOPS_VERSION = f"{RECORDS}version"
"""A key that is written together with any shop's rules, so that replicas notice a
change."""
_PULLED = (
    "is pulled from head office, so change it there; to restore a backup, start the "
    "node without KVS_LINK"
)
_decode = msgspec.json.Decoder(LinkRules).decode


def rules_of_records(keys: Iterable[str]) -> LinkRules | None:
    """Return a shop's rules from the keys of their records; None if it has none."""
    rules = [key.partition("::")[2].partition(" ") for key in keys]
    by_kind = [tuple(name for kind, _, name in rules if kind == one) for one in KINDS]
    return LinkRules("", *by_kind) if rules else None


class LinkedKeys:
    """The keys of the links of one cluster; test a key with ``in``."""

    def __init__(self, own: LinkRules | None) -> None:
        """:param own: the rules of this cluster's link, if it is a shop."""
        self.own = own
        self._version: list[Dot] = []
        self.set_shops(())

    def refresh(self, antichains: PendingSiblings) -> None:
        """Read the rules of the shops from a replica's store, if they have changed."""
        version = [entry.dot for entry in antichains.durable(SHOPS_VERSION)]
        if version != self._version:
            entries = antichains.lister(deleted=False)(SHOPS)
            stored = takewhile(lambda entry: entry[0].startswith(SHOPS), entries)
            shown = filter(None, [visible(siblings) for _, siblings in stored])
            self.set_shops([entry.value for entry in shown])
            self._version = version

    def set_shops(self, stored: Iterable[bytes | None]) -> None:
        """Replace the known shops; ``stored`` has the encoded rules of each shop."""
        self._lists: set[tuple[int, bytes]] = set()
        self._prefixes: dict[int, dict[tuple[int, bytes], str]] = {}
        """The prefixes by their length.  Each has the reason why clients may not write
        its keys; empty if they may."""
        self.queues: dict[str, list[str]] = {}
        """For the scope of each list, the keys of the records of its queues."""
        self.shops: set[str] = set()
        for value in stored:
            with suppress(msgspec.DecodeError):  # Skip a client's old value.
                self._add(rules := _decode(value or b""), rules.name)
                self.shops.add(rules.name)
        self.has_shops = bool(self.shops)
        if self.own is not None:
            self._add(self.own, "")
        self.any = self.has_shops or self.own is not None
        """Whether the cluster has links."""
        for db in range(DATABASES if self.any else 0):
            self._add_prefix(db, RECORDS.encode(), "holds the state of a link")

    def _add(self, rules: LinkRules, shop: str) -> None:
        for rule in rules.rules():
            name = rule.name_at(shop)
            if not rule.is_mirror:
                self._lists.add((rule.db, name))
                records = self.queues.setdefault(scope_of(rule.db, name), [])
                records.append(f"{QUEUES}{shop}:{rule}")
            elif rule.starts_at_shop and shop:
                reason = f"is pushed by the shop {shop}, so change it there"
                self._add_prefix(rule.db, name, reason)
            else:
                is_source = rule.starts_at_shop or shop
                self._add_prefix(rule.db, name, "" if is_source else _PULLED)

    def _add_prefix(self, db: int, name: bytes, reason: str) -> None:
        same_length = self._prefixes.setdefault(len(name), {})
        same_length[db, name] = reason or same_length.get((db, name), "")

    def _reasons(self, db: int, name: bytes) -> list[str]:
        hits = [one.get((db, name[:length])) for length, one in self._prefixes.items()]
        return [reason for reason in hits if reason is not None]

    def __contains__(self, key: str) -> bool:
        if not self.any:
            return False
        db_and_name = database_and_name(key)
        return db_and_name in self._lists or bool(self._reasons(*db_and_name))

    def written_scope(self, key: str) -> str:
        """Return the scope of a queue's list or a mirror's target; else empty."""
        db, name = database_and_name(key)
        if (db, name) in self._lists:
            return scope_of(db, name)
        for length, reasons in self._prefixes.items():
            if reasons.get((db, name[:length])) and name[:length] != RECORDS.encode():
                return scope_of(db, name[:length])
        return ""

    def refusal(self, key: str) -> OwnedByLink | None:
        """Return the error for a client that writes a key; None if it may write it."""
        reason = max(self._reasons(*database_and_name(key)), default="")
        return OwnedByLink(f"{in_words(key)} {reason}") if reason else None
