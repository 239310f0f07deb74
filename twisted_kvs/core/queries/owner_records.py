"""Fills a replica's table of rules from the records of the owner of keys."""

from __future__ import annotations

from itertools import takewhile

from twisted_kvs.core.keys.rules import KeyRules
from twisted_kvs.core.replica.pending import PendingSiblings


def follow_records(rules: KeyRules, antichains: PendingSiblings) -> None:
    """Renew the reservations if the stored records have changed."""
    owner = rules.owner
    if not owner.records:
        return
    version = [entry.dot for entry in antichains.durable(owner.version_key)]
    if version != rules.records_version:
        entries = antichains.lister(deleted=False)(owner.records)
        stored = takewhile(lambda entry: entry[0].startswith(owner.records), entries)
        shown = [antichains.values.shown(siblings) for _, siblings in stored]
        rules.reserve([entry.value for entry in shown if entry], version=version)
