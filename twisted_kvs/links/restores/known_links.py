"""
Finds out which keys of this cluster belong to links, for a bulk load.

A link connects a shop, a cluster of its own, to its head office.  The node's table
of rules may lack such keys, for three reasons.  A proxy does not know the shops.
A replica learns of a new shop only at its next periodic check.  And a shop is restored
while it runs without ``KVS_LINK``.  So a load reads the rules from the store.
"""

from __future__ import annotations

from itertools import chain

from twisted_kvs.core.keys.link_rules import MIRRORS, QUEUES, LinkRules, rule_of_record
from twisted_kvs.core.keys.validation import stored_key
from twisted_kvs.links.linked_keys import (
    SHOPS,
    SHOPS_VERSION,
    LinkedKeys,
    rules_of_records,
)
from twisted_kvs.web.bulk.target import NodeTarget


class KnownLinks:
    """The keys of links, cached for all bulk loads of a node."""

    def __init__(self) -> None:
        self._keys, self._etag = LinkedKeys(None), ""

    async def current(
        self, target: NodeTarget, own: LinkRules | None, file_id: str
    ) -> LinkedKeys:
        """
        Return the keys of links; read the shops again if they have changed.

        :param own: the rules in this cluster's link file, if the cluster is a shop.
        """
        etag = (await target.read(SHOPS_VERSION)).etag
        if (etag, own) != (self._etag, self._keys.in_file):
            shops = await target.entries(SHOPS, values=True) if etag else []
            keys = LinkedKeys(own, file_id, [one.value for one in shops])
            self._keys, self._etag = keys, etag
        return self._keys


async def recorded_rules(target: NodeTarget) -> LinkRules | None:
    """
    Return this cluster's rules as a shop, as far as its stored records of mirrors and
    queues show them.
    """
    mirrors = await target.entries(f"{MIRRORS}:", values=False)
    queues = await target.entries(f"{QUEUES}:", values=False)
    return rules_of_records([one.key for one in mirrors + queues])


async def dropped_queues(
    target: NodeTarget, linked: LinkedKeys
) -> dict[str, list[str]]:
    """
    Find the records of head office's queues whose rules were dropped.  Return the keys
    of these records, by the key of the queue's list.
    """
    in_force, found = {*chain(*linked.queues.values())}, dict[str, list[str]]()
    for entry in await target.entries(QUEUES, values=False):
        shop, _, rule_id = entry.key.removeprefix(QUEUES).partition(":")
        if entry.key not in in_force and (rule := rule_of_record(f"::{rule_id}")):
            key = stored_key(rule.db, rule.name_at(shop))
            found.setdefault(key, []).append(entry.key)
    return found
