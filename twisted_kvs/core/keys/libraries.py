"""
The queue libraries that this store knows, and the key patterns that each needs.

Bull, for example, takes the ids of its jobs from ``INCR``.  Two nodes may return the
same number, unless that counter is in ``KVS_ID_KEYS``.

``kvs init --for``, ``kvs import --check`` and the warning of a node all use this table.
The Helm chart has a copy, ``files/libraries.json``, and a test checks that they agree.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from twisted_kvs.core.errors import BadConfiguration

from .patterns import PatternSettings, quote


class QueueLibrary(NamedTuple):
    """A queue library that needs key patterns."""

    title: str
    prefixes: Mapping[str, str]
    """Its names for ``kvs init --for``, each with the default prefix of its keys."""
    marker: str
    """A regular expression for a key that only this library writes.  Its one group is
    the prefix."""
    templates: PatternSettings
    """The patterns that it needs, with ``{}`` in place of the prefix."""
    idle_marker: str = "(?!)"
    """Like ``marker``, for keys that exist even if no worker runs."""
    companions: tuple[str, ...] = ()
    """Endings of keys that it uses together with a marker.  Under an unknown prefix,
    a marker alone may be the key of another application."""
    sample: str = "{key}"
    """A key that the patterns must match, given the key that ``marker`` has found."""
    needs_only_locks: bool = True
    """Whether the library can use ``KVS_REDIS_LOCAL`` instead of ordered keys."""

    def patterns(self, prefix: str) -> PatternSettings:
        """Return the patterns that the library needs if its keys have this prefix."""
        return PatternSettings._make(
            tuple(one.format(quote(prefix)) for one in kind) for kind in self.templates
        )


def _ordered(*patterns: str) -> PatternSettings:
    return PatternSettings(ordered_keys=patterns)


LIBRARIES = (
    QueueLibrary(
        "Bull or BullMQ",
        {"bull": "bull", "bullmq": "bull"},
        r"([^:]{1,60}):.+:(?:meta-paused|stalled-check|marker)",
        PatternSettings(id_keys=("{}:*:id",), ordered_keys=("{}:*",)),
        idle_marker=r"(bull):.+:(?:id|meta)",
        companions=(":wait", ":stalled"),
        needs_only_locks=False,
    ),
    QueueLibrary(
        "Sidekiq",
        {"sidekiq": ""},
        r"()stat:processed",
        _ordered("schedule", "retry"),
        sample="schedule",
    ),
    QueueLibrary("RQ", {"rq": ""}, r"()rq:queues", _ordered("rq:*")),
    QueueLibrary("Huey", {"huey": ""}, r"()huey\.schedule\..+", _ordered("huey.*")),
    QueueLibrary("arq", {"arq": ""}, r"()arq:in-progress:.+", _ordered("arq:*")),
    QueueLibrary(
        "Laravel",
        {"laravel": ""},
        r"().{0,60}queues:.+:reserved",
        _ordered("*queues:*"),
    ),
    QueueLibrary(
        "Celery with chords",
        {"celery": ""},
        r"()celery-taskset-meta-.+\.j",
        _ordered("celery-taskset-meta-*"),
        needs_only_locks=False,
    ),
    QueueLibrary(
        "Gitea",
        {"gitea": ""},
        r"().+_queue_unique",
        _ordered("*_queue_unique"),
        needs_only_locks=False,
    ),
    QueueLibrary(
        "Docket or Prefect",
        {"docket": "docket", "prefect": "prefect-server"},
        r"([^:]{1,60}):(?:worker-tasks|task-workers):.+",
        PatternSettings(majority_keys=("{}:*",)),
        idle_marker=r"(docket|prefect-server):(?:queue|stream|runs:.+)",
        companions=(":workers",),
    ),
)
_NEED_NOTHING = "channels", "django", "dramatiq", "fastapi", "flask", "rails", "taskiq"
BY_NAME = dict.fromkeys(_NEED_NOTHING, PatternSettings()) | {
    name: library.patterns(prefix)
    for library in LIBRARIES
    for name, prefix in library.prefixes.items()
}
"""The patterns for each name that ``kvs init --for`` accepts."""


def patterns_for(names: Iterable[str]) -> PatternSettings:
    """
    Return the patterns that some libraries need with their default prefixes.

    :raises BadConfiguration: if a name is unknown.
    """
    patterns = PatternSettings()
    for name in names:
        if name.lower() not in BY_NAME:
            raise BadConfiguration(
                f"got {name[:60]!r}, expected one of: {', '.join(sorted(BY_NAME))}; "
                "for another queue, name its keys with --majority-keys; caches and "
                "sessions need no setting"
            )
        patterns |= BY_NAME[name.lower()]
    return patterns
