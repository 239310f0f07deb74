"""Fills a replica's table of rules from the records of the owner of keys."""

from __future__ import annotations

from itertools import takewhile

from twisted_kvs.core.keys.rules import KeyRules
from twisted_kvs.core.replica.pending import PendingSiblings
from twisted_kvs.core.versions import etag


def follow_records(rules: KeyRules, antichains: PendingSiblings) -> None:
    """Renew the reservations if the stored records have changed."""
    owner = rules.owner
    if not owner.records:
        return
    siblings = antichains.durable(owner.version_key)
    version = etag([entry.dot for entry in siblings]) if siblings else ""
    if version == rules.records_version:
        return
    latest = antichains.values.shown(siblings) if len(siblings) == 1 else None
    added = owner.added_since(latest.value, rules.records_version) if latest else None
    if added is None:
        entries = antichains.lister(deleted=False)(owner.records)
        stored = takewhile(lambda entry: entry[0].startswith(owner.records), entries)
        shown = [antichains.values.shown(siblings) for _, siblings in stored]
    else:
        shown = [antichains.values.shown(antichains.durable(key)) for key in added]
    records = [entry.value for entry in shown if entry]
    rules.reserve(records, version=version, adds=added is not None)
