"""
Checks that a store's counts of keys, and of keys with a TTL, agree with a listing.

Rules: R24, lists; R63, TTLs of fields; R65, clears.
"""

from __future__ import annotations

from collections import Counter

from twisted_kvs.core.crdt.contents import has_field_ttls
from twisted_kvs.core.keys.databases import BEFORE_ENCODED, database_and_name
from twisted_kvs.core.versions import visible
from twisted_kvs.node import Node
from twisted_kvs.simulation.world.values import whole
from twisted_kvs.storage.api import END


def check_key_counts(node: Node) -> None:
    """Raise ``AssertionError`` unless a node's store has counted its keys right."""
    storage = node.storage
    assert not storage.count_fault, f"{node.me} cannot count: {storage.count_fault}"
    _, (wall_us, dot), counts = storage.readable
    # Skip a count that is incomplete, as between two keys with the same expiry: nodes
    # do not use it.
    # Nor do they use one with keys that a clear hides.
    if storage.result.unfolded or dot != END or node.replica.antichains.clears.hides:
        return
    listed = Counter[tuple[int, str]]()
    for key, siblings in node.replica.antichains.lister()(BEFORE_ENCODED):
        passed_us = wall_us
        if any(has_field_ttls(one.value) for one in siblings):
            # A merged hash may expire at a time that none of its siblings has.  The
            # store then counts the key until the primary has written it again.
            passed_us = max([v.expires for v in siblings if v.expires <= wall_us] + [0])
        if winner := visible(whole(node, siblings), wall_us=passed_us):
            database, _ = database_and_name(key)
            listed[database, "keys"] += 1
            listed[database, "expiring"] += bool(winner.expires)
    counted = Counter({(db, "keys"): one.keys for db, one in counts.items()})
    counted.update({(db, "expiring"): one.expiring for db, one in counts.items()})
    assert counted == listed, f"{node.me} has counted {counted}, and lists {listed}"
