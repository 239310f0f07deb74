"""
Warns of key patterns with which a cluster loses or repeats jobs: a known library
lacks its patterns, or the patterns of two members differ.

Nothing here changes how the node routes or answers.

Rule: R48, ordered keys and ids.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache

from attrs import define
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.causality import Name
from twisted_kvs.core.keys.databases import is_encoded
from twisted_kvs.core.keys.libraries import LIBRARIES, QueueLibrary
from twisted_kvs.core.keys.patterns import MatchingKeys, PatternSettings
from twisted_kvs.core.settings import Settings
from twisted_kvs.metrics import Metric, gauge
from twisted_kvs.replication.replica_set import ReplicaSet

_MARKERS = re.compile("|".join([one.marker for one in LIBRARIES])).fullmatch
_KEYS_MAX, _KEY_LENGTH_MAX = 20, 200
"""Limits for how many keys of a step are examined, and for their length."""
_WARNINGS_MAX = 20
"""Limit for the warnings: clients choose the key prefixes, so there may be many."""


@define(eq=False, repr=False, slots=False)
class PatternAdvice:
    """Examines the keys that this node's clients write, and its peers' patterns."""

    _log = Logger()

    _settings: Settings
    _members: Members
    _replica_set: ReplicaSet
    _tell_peers: Callable[[str], None]
    """Called with each key of which this node has warned."""

    def __attrs_post_init__(self) -> None:
        settings = self._settings
        self.at_risk: list[str] = []
        """The libraries that were seen without their settings."""
        self.advised = PatternSettings(
            settings.id_keys, settings.ordered_keys, settings.majority_keys
        )
        """This node's patterns, and those that the libraries at risk lack."""
        self._warnings = 0
        self._has_peers = self._has_sites = False
        self._logged_peers: list[Name] = []

    def beat(self) -> None:
        """Log what the peers have reported; call it in each gossip round."""
        members = self._members
        self._has_peers = not members.alone
        self._has_sites = any(
            members.sites.of(peer) is not None and not members.sites.is_local(peer)
            for peer in members.peers
        )
        # Repeat the warnings of peers: a balancer leads clients to one node, and the
        # operator may ask another.
        for peer in sorted(members.peers):
            for key in self._replica_set.of(peer).keys_at_risk[:_WARNINGS_MAX]:
                if found := _MARKERS(key, is_encoded(key)):
                    self._warn(found)
        logged, self._logged_peers = self._logged_peers, self.mismatched_peers()
        for peer in [peer for peer in self._logged_peers if peer not in logged]:
            self._log.warn(
                "{peer} has other key patterns than this node, so jobs may be lost or "
                "run twice; give all nodes the same KVS_ID_KEYS, KVS_ORDERED_KEYS "
                "and KVS_MAJORITY_KEYS",
                peer=peer,
            )

    def mismatched_peers(self) -> list[Name]:
        """Return the members whose patterns differ from this node's."""
        own = self._settings.patterns_mark
        return [
            peer
            for peer in sorted(self._members.peers)
            if self._replica_set.of(peer).release is not None
            and self._replica_set.of(peer).patterns_mark != own
        ]

    def examine(self, plans: Sequence[StepPlan]) -> None:
        """Warn once of each pattern that a library among the steps lacks."""
        for plan in plans if self._has_peers else ():
            keys = plan.declared_keys()[:_KEYS_MAX]
            for key in keys:
                found = len(key) <= _KEY_LENGTH_MAX and _MARKERS(key, is_encoded(key))
                if found and _is_certain(found, keys) and self._warn(found):
                    self._tell_peers(key)

    def metrics(self) -> Iterator[Metric]:
        yield gauge(
            "kvs_key_pattern_mismatches",
            "Members with other key patterns than this node.",
            len(self.mismatched_peers()),
        )
        yield gauge(
            "kvs_libraries_at_risk",
            "Queue libraries that this node has seen without their key patterns.",
            len(self.at_risk),
        )

    def _warn(self, marker: re.Match[str]) -> bool:
        """Log the patterns that a library lacks; return False if nothing is new."""
        library, prefix = _library(marker)
        settings, key, mark = self._settings, marker[0], marker.string[: marker.start()]
        counter = mark + key.rpartition(":")[0] + ":id"
        sample = mark + library.sample.format(key=key)
        if self._warnings >= _WARNINGS_MAX or _matches(settings.majority_keys, sample):
            return False
        missing = library.patterns(prefix)
        if _matches(settings.id_keys + settings.majority_keys, counter):
            missing = missing._replace(id_keys=())
        if (
            not self._has_sites
            or (library.needs_only_locks and settings.redis_local)
            or _matches(settings.ordered_keys, sample)
        ):
            missing = missing._replace(ordered_keys=())
        if not any(missing) or self.advised | missing == self.advised:
            return False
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
        return True


def _library(marker: re.Match[str]) -> tuple[QueueLibrary, str]:
    """Return the library whose marker was found, and the prefix of its keys."""
    assert marker.lastindex
    return LIBRARIES[marker.lastindex - 1], marker[marker.lastindex]


def _is_certain(marker: re.Match[str], keys: Sequence[str]) -> bool:
    """Whether a marker has a default prefix, or another key of its step confirms it."""
    library, prefix = _library(marker)
    return prefix in library.prefixes.values() or any(
        key.endswith(library.companions) for key in keys
    )


@lru_cache(maxsize=256)
def _matches(patterns: tuple[str, ...], key: str) -> bool:
    return key in MatchingKeys(patterns)
