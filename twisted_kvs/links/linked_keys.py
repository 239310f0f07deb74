"""
Knows which keys belong to links: these are never evicted or flushed, and only their
owner may write them.

A link connects a shop, a cluster of its own, to its head office.  If a shop pulls the
prefix ``price:``, head office owns those keys.  A ``SET price:1`` in the shop would
make the copy differ without head office's knowledge, so the node must refuse it.
``LinkOwner`` gives the node's table of rules a reservation for each rule of a link.

Head office stores the rules of each shop, and its replicas read them from the store.  A
shop's node has the rules of its link file in its settings.  When head office changes
them, the shop stores the new ones as head office does, but under an empty shop name.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import cached_property
from typing import TypeAlias

import msgspec

from twisted_kvs.core.errors import OwnedByLink
from twisted_kvs.core.keys.databases import DATABASES, database_and_name
from twisted_kvs.core.keys.link_rules import (
    PARTS,
    QUEUES,
    RECORDS,
    LinkRules,
    Rule,
    rule_of_record,
)
from twisted_kvs.core.keys.ownership import KeyOwner, OwnedKeys, Reservation, Wording
from twisted_kvs.core.settings import Settings

from .pause import scope_of

SHOPS = f"{RECORDS}shop:"
"""This prefix and a shop's name are the key of the shop's rules at head office.  The
prefix alone is the key of the rules that this cluster has learned as a shop."""
SHOPS_VERSION = f"{RECORDS}version"
"""A key that is written together with any shop's rules, so that replicas notice a
change.  Its value is a ``Recent``."""
Recent: TypeAlias = list[tuple[str, str]]
"""The last writes that have changed one shop and ended no rule, without a gap.  Each
has the ETag of ``SHOPS_VERSION`` before it, and its shop."""
_RECORDS = RECORDS.encode()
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


def recent_of(version: bytes | None) -> Recent:
    """Return the writes in a value of ``SHOPS_VERSION``; most writers name none."""
    with suppress(msgspec.DecodeError):
        return msgspec.json.decode(version or b"", type=Recent)
    return []


def shops_since(recent: Recent, etag: str) -> list[str] | None:
    """Return the shops that were written after a version; None if it is too old."""
    etags = [before for before, _ in recent]
    return [name for _, name in recent[etags.index(etag) :]] if etag in etags else None


def rules_of_records(keys: Iterable[str]) -> LinkRules | None:
    """Return a shop's rules from the keys of their records; None if it has none."""
    rules = [*filter(None, map(rule_of_record, keys))]
    return LinkRules.of("", rules) if rules else None


class LinkedKeys:
    """The keys of the links of one cluster."""

    def __init__(
        self,
        in_file: LinkRules | None,
        file_id: str = "",
        stored: Iterable[bytes | None] = (),
    ) -> None:
        """
        :param in_file: the rules in the file of this cluster's link, if any.
        :param stored: the values under ``SHOPS``.
        """
        self.in_file = in_file
        self.own = in_file
        """The present rules of this cluster's link, if it is a shop."""
        self.reservations: list[Reservation] = []
        self.queues: dict[str, list[str]] = {}
        """For the scope of each list, the keys of the records of its queues."""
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
                    self.reservations.append(Reservation(0, _RECORDS, True))
                elif self.own and rules.file_id == file_id:
                    self.own = LinkRules.of(self.own.name, rules.rules())
                    unclaimed = rules.unclaimed
        if self.own is not None:
            self._add([one for one in self.own.rules() if one not in unclaimed], "")
        self.any = has_shops or self.own is not None
        """Whether the cluster has links; removed and revoked shops do not count."""
        self.reservations += [
            Reservation(db, _RECORDS, True, "holds the state of a link")
            for db in range(DATABASES if self.any else 0)
        ]

    @classmethod
    def of(cls, settings: Settings, stored: Iterable[bytes | None]) -> LinkedKeys:
        return cls(settings.link, settings.link_file_id, stored)

    def _add(self, rules: list[Rule], shop: str) -> None:
        for rule in rules:
            name, is_mirror, refusal = rule.name_at(shop), rule.is_mirror, ""
            if not is_mirror:
                records = self.queues.setdefault(scope_of(rule.db, name), [])
                records.append(f"{QUEUES}{shop}:{rule.id}")
            elif rule.starts_at_shop and shop:
                refusal = f"is pushed by the shop {shop}, so change it there"
            elif not (shop or rule.starts_at_shop):
                refusal = _PULLED
            self.reservations.append(Reservation(rule.db, name, is_mirror, refusal))

    @cached_property
    def owned(self) -> OwnedKeys:
        return OwnedKeys(self.reservations, OwnedByLink)

    @cached_property
    def _written(self) -> dict[int | None, set[tuple[int, bytes]]]:
        """The lists under None, and then the targets of mirrors by their length."""
        written: dict[int | None, set[tuple[int, bytes]]] = {None: set()}
        for one in self.reservations:
            if not one.is_prefix or (one.refusal and one.name != _RECORDS):
                length = len(one.name) if one.is_prefix else None
                written.setdefault(length, set()).add((one.db, one.name))
        return written

    def written_scope(self, key: str) -> str:
        """
        Return the database and name of the linked list that a key is, or of the prefix
        under which a mirror writes it; else an empty string.
        """
        db, name = database_and_name(key)
        for length, names in self._written.items():
            if (db, name[:length]) in names:
                return scope_of(db, name[:length])
        return ""


class LinkOwner(KeyOwner):
    """Links as the owner of keys; each node has one, also if it has no link yet."""

    own_prefix, records, version_key = RECORDS, SHOPS, SHOPS_VERSION
    forbidden = OwnedByLink
    wording = Wording(
        keys="the keys of links",
        writes="mirrors",
        remedy="delete mirrored keys at their source",
        # A rule keeps this as its reason, so it has no numbers, which would change.
        over_quota=(
            "{name} would exceed its quota at head office; delete some of its data, "
            "or raise the quota there: kvs link set {name} --quota SIZE"
        ),
    )

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        is_shop = settings.link is not None
        # A shop applies a new rule at once.  At head office, each shop's first contact
        # is a commit, and would make it read the rules of all shops.
        self.follows_commits = is_shop
        # Head office must be able to restore the keys of connected shops.
        self.admits_loads = not is_shop

    def reservations(self, records: Iterable[bytes | None]) -> list[Reservation]:
        return LinkedKeys.of(self._settings, records).reservations

    def added_since(self, version: bytes | None, etag: str) -> list[str] | None:
        # The rules of a shop's own link follow only from all records.
        names = None if self._settings.link else shops_since(recent_of(version), etag)
        return names and [SHOPS + name for name in names]

    def is_state(self, key: str) -> bool:
        # If its records could not grow, a full shop could not send its lists.
        return key.startswith(RECORDS) and not key.startswith(PARTS)
