"""
Knows which keys belong to links: these are never evicted or flushed, and only their
owner may write them.

A link connects a shop, a cluster of its own, to its head office.  If a shop pulls the
prefix ``price:``, head office owns those keys.  A ``SET price:1`` in the shop would
make the copy differ without head office's knowledge, so ``refusal`` returns an error
for it.

Head office stores the rules of each shop, and its replicas read them from the store.  A
shop's node has the rules of its link file in its settings.  When head office changes
them, the shop stores the new ones as head office does, but under an empty shop name.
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
from twisted_kvs.core.keys.link_rules import (
    QUEUES,
    RECORDS,
    LinkRules,
    Rule,
    rule_of_record,
)
from twisted_kvs.core.replica.pending import PendingSiblings

SHOPS = f"{RECORDS}shop:"
"""This prefix and a shop's name are the key of the shop's rules at head office.  The
prefix alone is the key of the rules that this cluster has learned as a shop."""
SHOPS_VERSION = f"{RECORDS}version"
"""A key that is written together with any shop's rules, so that replicas notice a
change."""
_PULLED = (
    "is pulled from head office, so change it there; to restore a backup, start the "
    "node without KVS_LINK"
)


class StoredRules(LinkRules, frozen=True):
    """The part of a value under ``SHOPS`` that says which keys belong to a link."""

    file_id: str = ""
    """In a shop: the file with which it has learned the rules.  A newer file replaces
    them."""
    unclaimed: tuple[Rule, ...] = ()
    """In a shop: the pulls of new prefixes that have not begun; those keys are still
    ordinary."""


_decode = msgspec.json.Decoder(StoredRules).decode


def rules_of_records(keys: Iterable[str]) -> LinkRules | None:
    """Return a shop's rules from the keys of their records; None if it has none."""
    rules = [*filter(None, map(rule_of_record, keys))]
    return LinkRules.of("", rules) if rules else None


class LinkedKeys:
    """The keys of the links of one cluster; test a key with ``in``."""

    def __init__(self, in_file: LinkRules | None, file_id: str = "") -> None:
        """:param in_file: the rules in the file of this cluster's link, if any."""
        self.in_file, self.file_id = in_file, file_id
        self._version: list[Dot] = []
        self.set_shops(())

    def with_shops(self, stored: Iterable[bytes | None]) -> LinkedKeys:
        """Return a copy for these values under ``SHOPS``, which a proxy must read."""
        linked = LinkedKeys(self.in_file, self.file_id)
        linked.set_shops(stored)
        return linked

    def refresh(self, antichains: PendingSiblings) -> None:
        """Read the rules of the shops from a replica's store, if they have changed."""
        version = [entry.dot for entry in antichains.durable(SHOPS_VERSION)]
        if version != self._version:
            entries = antichains.lister(deleted=False)(SHOPS)
            stored = takewhile(lambda entry: entry[0].startswith(SHOPS), entries)
            shown = filter(
                None, [antichains.values.shown(siblings) for _, siblings in stored]
            )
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
        self.own = self.in_file
        """The rules of this cluster's link, if it is a shop."""
        has_shops = False
        unclaimed: tuple[Rule, ...] = ()
        for value in stored:
            with suppress(msgspec.DecodeError):  # Skip a client's old value.
                rules = _decode(value or b"")
                if rules.name and (listed := rules.rules()):  # A removed shop has none.
                    self._add(listed, rules.name)
                    has_shops = True
                elif rules.name:
                    # Protect the record of a removed shop.  If it were evicted or
                    # flushed, that shop's link file would work again.
                    self._add_prefix(0, RECORDS.encode(), "")
                elif self.own and rules.file_id == self.file_id:
                    self.own = LinkRules.of(self.own.name, rules.rules())
                    unclaimed = rules.unclaimed
        if self.own is not None:
            self._add([one for one in self.own.rules() if one not in unclaimed], "")
        self.any = has_shops or self.own is not None
        """Whether the cluster has links; removed and revoked shops do not count."""
        for db in range(DATABASES if self.any else 0):
            self._add_prefix(db, RECORDS.encode(), "holds the state of a link")

    def _add(self, rules: list[Rule], shop: str) -> None:
        for rule in rules:
            name = rule.name_at(shop)
            if not rule.is_mirror:
                self._lists.add((rule.db, name))
                records = self.queues.setdefault(scope_of(rule.db, name), [])
                records.append(f"{QUEUES}{shop}:{rule.id}")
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
        if not self._prefixes:
            return False
        db_and_name = database_and_name(key)
        return db_and_name in self._lists or bool(self._reasons(*db_and_name))

    def written_scope(self, key: str) -> str:
        """
        Return the database and name of the linked list that a key is, or of the prefix
        under which a mirror writes it; else an empty string.
        """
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
