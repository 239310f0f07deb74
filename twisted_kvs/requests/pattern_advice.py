"""
Warns of settings with which several sites lose or repeat jobs (R48): a known library
whose keys no pattern chooses, and members whose patterns differ.

Nothing here changes how the node routes or answers.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.commands.key_patterns import compiled, quote, setting_lines
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.causality import Name
from twisted_kvs.core.databases import is_marked
from twisted_kvs.core.settings import Settings
from twisted_kvs.replication.replica_set import ReplicaSet


class Library(NamedTuple):
    """A queue library.  In its patterns, ``{}`` stands for the group in ``marker``."""

    name: str
    marker: str
    """A regular expression for a key that only this library writes."""
    ordered: tuple[str, ...]
    sample: str = "{key}"
    """A key that must be ordered."""
    needs_only_locks: bool = True
    """Whether ``KVS_REDIS_LOCAL`` is enough for it."""
    ids: str = ""
    majority: tuple[str, ...] = ()
    """In place of ``ordered``, if the changes of two sides must not merge."""


LIBRARIES = (
    Library(
        "Bull or BullMQ",
        r"([^:]{1,60}):.+:(?:meta-paused|stalled-check|marker)",
        ("{}:*",),
        needs_only_locks=False,
        ids="{}:*:id",
    ),
    Library("Sidekiq", r"()stat:processed", ("schedule", "retry"), "schedule"),
    Library("RQ", r"()rq:queues", ("rq:*",)),
    Library("Huey", r"()huey\.schedule\..+", ("huey.*",)),
    Library("arq", r"()arq:in-progress:.+", ("arq:*",)),
    Library("Laravel", r"().{0,60}queues:.+:reserved", ("*queues:*",)),
    Library(
        "Celery with chords",
        r"()celery-taskset-meta-.+\.j",
        ("celery-taskset-meta-*",),
        needs_only_locks=False,
    ),
    Library("Gitea", r"().+_queue_unique", ("*_queue_unique",), needs_only_locks=False),
    Library(
        "Docket or Prefect",
        r"([^:]{1,60}):(?:worker-tasks|task-workers):.+",
        (),
        majority=("{}:*",),
    ),
)
_MARKERS = re.compile("|".join([one.marker for one in LIBRARIES])).fullmatch
_KEYS_MAX = 20
"""Only so many keys of a step are looked at."""


class PatternAdvice:
    """Looks at the keys that this node's clients write, and at its peers' patterns."""

    _log = Logger()

    def __init__(
        self, settings: Settings, members: Members, replica_set: ReplicaSet
    ) -> None:
        self._settings, self._members, self._peer = settings, members, replica_set.of
        self.at_risk: list[str] = []
        """The libraries that were seen without their settings."""
        self.id_keys = list(settings.id_keys)
        self.ordered_keys = list(settings.ordered_keys)
        self.majority_keys = list(settings.majority_keys)
        """With the other two: this node's patterns, and those that they lack."""
        self._has_sites = False
        self._logged: list[Name] = []

    def beat(self) -> None:
        """Log the members whose patterns differ; call it in each gossip round."""
        members = self._members
        self._has_sites = bool(members.sites.own) and any(
            members.sites.of(peer) not in (None, members.sites.own)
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
        """Warn once of each library among the steps that lacks a setting."""
        for plan in plans if self._has_sites else ():
            for key in plan.declared_keys()[:_KEYS_MAX]:
                mark = key[0] if is_marked(key) else ""
                if (found := _MARKERS(key, len(mark))) and found.lastindex:
                    library = LIBRARIES[found.lastindex - 1]
                    # Bull uses its keys in scripts; others may have such names, too.
                    is_real = plan.uses_others or not library.ids
                    if is_real and library.name not in self.at_risk:
                        self._judge(library, mark, found)

    def _judge(self, library: Library, mark: str, found: re.Match[str]) -> None:
        settings, key = self._settings, found[0]
        prefix = quote(found[found.lastindex or 0])
        counter = mark + key.rpartition(":")[0] + ":id"
        sample = mark + library.sample.format(key=key)
        if sample in (compiled(settings.majority_keys) or ()):
            return
        ids, ordered = list[str](), list[str]()
        majority = [one.format(prefix) for one in library.majority]
        if library.ids and counter not in (compiled(settings.id_keys) or ()):
            ids.append(library.ids.format(prefix))
        is_safe = library.needs_only_locks and settings.redis_local
        if not (is_safe or sample in (compiled(settings.ordered_keys) or ())):
            ordered += [one.format(prefix) for one in library.ordered]
        if ids or ordered or majority:
            self.at_risk.append(library.name)
            self.id_keys += ids
            self.ordered_keys += ordered
            self.majority_keys += majority
            lines = setting_lines(
                self.id_keys if ids else (),
                self.ordered_keys if ordered else (),
                self.majority_keys if majority else (),
            )
            self._log.warn(
                "clients write keys of {library}, which can lose or repeat jobs at "
                "several sites; set at all nodes: {lines} (kvs status has the lines "
                "for all libraries)",
                library=library.name,
                lines=" ".join(lines),
            )
