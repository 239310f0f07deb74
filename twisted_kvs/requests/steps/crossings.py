"""
Counts the commands that this node sends to another site, by the prefix of their keys.

``kvs status`` shows the most frequent ones, as candidates for ``KVS_LOCAL_KEYS``.

Rule: R48, ordered keys and ids.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence

from attrs import define

from twisted_kvs.cluster.sites import Sites
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.keys.databases import database_and_name
from twisted_kvs.core.keys.patterns import quote
from twisted_kvs.core.keys.rows import is_internal
from twisted_kvs.core.keys.rules import KeyRules
from twisted_kvs.replication.primary import PrimaryOrder

SHOWN_MAX, COUNTED_MAX = 5, 200
"""Limits for the prefixes in the status, and for those in memory."""
_PREFIX = re.compile(rb"[!-~][!-9;-~]{0,39}:|[A-Za-z_.-]{0,16}")
"""A name up to its first colon.  Without one, only its first letters: the rest may be
a secret, such as the id of a session."""


@define(eq=False, repr=False, slots=False)
class Crossings:
    """The prefixes whose commands have left this site since the node's start."""

    _rules: KeyRules
    _sites: Sites
    _primary_order: PrimaryOrder

    def __attrs_post_init__(self) -> None:
        self.has_site = bool(self._sites.own)
        self._counts = Counter[tuple[int, bytes]]()

    def count(self, plans: Sequence[StepPlan]) -> None:
        """Count steps for the cluster's primary, each by its first ordered key."""
        primary = self._primary_order.first
        if primary is None or self._sites.is_local(primary):
            return
        for plan in plans:
            for key in plan.declared_keys():
                if not (is_internal(key) or self._rules.of(key).is_local):
                    self._add(key)
                    break

    def _add(self, key: str) -> None:
        database, name = database_and_name(key)
        prefix = _PREFIX.match(name)
        assert prefix is not None
        self._counts[database, prefix[0]] += 1
        if len(self._counts) > COUNTED_MAX:
            self._counts = Counter(dict(self._counts.most_common(COUNTED_MAX // 2)))

    def most_frequent(self) -> dict[str, int]:
        """Return the number of commands for each frequent prefix, as a key pattern."""
        return {
            f"{database}/" * bool(database) + f"{quote(prefix.decode())}*": count
            for (database, prefix), count in self._counts.most_common(SHOWN_MAX)
        }
