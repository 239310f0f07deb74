"""
Warns of key patterns (R48) with which a cluster loses or repeats jobs: a known library
lacks its patterns, or the patterns of two members differ.

Nothing here changes how the node routes or answers.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.commands.key_patterns import PatternSettings, compiled
from twisted_kvs.commands.libraries import LIBRARIES, Library
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.causality import Name
from twisted_kvs.core.databases import is_marked
from twisted_kvs.core.settings import Settings
from twisted_kvs.replication.replica_set import ReplicaSet

_MARKERS = re.compile("|".join([one.marker for one in LIBRARIES])).fullmatch
_KEYS_MAX = 20
"""Only so many keys of a step are looked at."""
_WARNINGS_MAX = 20
"""Clients choose the prefixes of keys, so there may be any number of them."""


class PatternAdvice:
    """Looks at the keys that this node's clients write, and at its peers' patterns."""

    _log = Logger()

    def __init__(
        self, settings: Settings, members: Members, replica_set: ReplicaSet
    ) -> None:
        self._settings, self._members, self._peer = settings, members, replica_set.of
        self.at_risk: list[str] = []
        """The libraries that were seen without their settings."""
        self.advised = PatternSettings(
            settings.id_keys, settings.ordered_keys, settings.majority_keys
        )
        """This node's patterns, and those that the libraries at risk lack."""
        self._warnings = 0
        self._has_peers = self._has_sites = False
        self._logged: list[Name] = []

    def beat(self) -> None:
        """Log the members whose patterns differ; call it in each gossip round."""
        members = self._members
        self._has_peers = not members.alone
        self._has_sites = any(
            members.sites.of(peer) is not None and not members.sites.is_local(peer)
            for peer in members.peers
        )
        logged, self._logged = self._logged, self.others()
        for peer in [peer for peer in self._logged if peer not in logged]:
            self._log.warn(
                "{peer} has other key patterns than this node, so jobs may be lost or "
                "run twice; give all nodes the same KVS_ID_KEYS, KVS_ORDERED_KEYS "
                "and KVS_MAJORITY_KEYS",
                peer=peer,
            )

    def others(self) -> list[Name]:
        """Return the members whose patterns differ from this node's."""
        own = self._settings.patterns_mark
        return [
            peer
            for peer in sorted(self._members.peers)
            if self._peer(peer).release is not None
            and self._peer(peer).patterns_mark != own
        ]

    def look_at(self, plans: Sequence[StepPlan]) -> None:
        """Warn once of each pattern that a library among the steps lacks."""
        for plan in plans if self._has_peers else ():
            for key in plan.declared_keys()[:_KEYS_MAX]:
                mark = key[0] if is_marked(key) else ""
                if (found := _MARKERS(key, len(mark))) and found.lastindex:
                    library = LIBRARIES[found.lastindex - 1]
                    # Bull uses its keys in scripts; others may have such names, too.
                    is_real = plan.uses_others or not library.templates.id_keys
                    if is_real and self._warnings < _WARNINGS_MAX:
                        self._judge(library, mark, found)

    def _judge(self, library: Library, mark: str, found: re.Match[str]) -> None:
        settings, key = self._settings, found[0]
        counter = mark + key.rpartition(":")[0] + ":id"
        sample = mark + library.sample.format(key=key)
        if _matches(settings.majority_keys, sample):
            return
        missing = library.patterns(found[found.lastindex or 0])
        if _matches(settings.id_keys + settings.majority_keys, counter):
            missing = missing._replace(id_keys=())
        if (
            not self._has_sites
            or (library.needs_only_locks and settings.redis_local)
            or _matches(settings.ordered_keys, sample)
        ):
            missing = missing._replace(ordered_keys=())
        if not any(missing) or self.advised | missing == self.advised:
            return
        self.advised |= missing
        self._warnings += 1
        if library.title not in self.at_risk:
            self.at_risk.append(library.title)
        self._log.warn(
            "clients write keys of {library}, which can lose or repeat jobs {when}; "
            "set at all nodes: {lines}",
            library=library.title,
            when="after a failover"
            if any(missing.at_one_site())
            else "at several sites",
            lines=" ".join(self.advised.lines()),
        )


def _matches(patterns: tuple[str, ...], key: str) -> bool:
    return key in (compiled(patterns) or ())
