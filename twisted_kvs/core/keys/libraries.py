"""
What job libraries need of a cluster, and how a node knows their keys.

BullMQ takes the id of a job from ``INCR bull:mail:id``.  In a partition both sides
count to 1, and at the heal one job replaces the other.  Docket counts the generations
of a periodic task; the increments of both sides add up, each run takes itself for
outdated, and the task stops.  An operator cannot be expected to know that, so
``rules.py`` applies ``JOB_PATTERNS`` without a setting.

An application may choose its own prefix, which no pattern has.  But the scripts of
these two libraries name several keys under it, and a ``Signature`` recognizes them:

>>> BULL.find(["immich:thumbs:meta", "immich:thumbs:id", "immich:thumbs:wait"])
'immich:thumbs:'
>>> BULL.find(["map:7:marker", "map:7:id"]) is None
True

The cases are in ``resp/test_job_keys.py``.

Rules: R48, ordered keys and ids; R53, majority keys.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from .patterns import PatternSettings

JOB_PATTERNS = PatternSettings(
    id_keys=("bull:*:id",),
    ordered_keys=(
        "bull:*",
        "arq:*",
        "*celery-taskset-meta-*",  # The chords of Celery.
        "*_queue_unique",  # Gitea.
        "huey.*",
        "*queues:*",  # Laravel.
        "rq:*",
        *("schedule", "retry"),  # Sidekiq.
    ),
    majority_keys=("docket:*", "prefect-server:*"),
)
"""The patterns that the libraries need with their default prefixes."""
KEYS_MAX = 20
"""Limit for the keys of a step that are examined; the libraries name fewer."""


class Signature(NamedTuple):
    """Keys that a library names together in one script or transaction."""

    markers: tuple[str, ...]
    """One key has one of these endings; the text up to its colon is the prefix."""
    companions: tuple[str, ...]
    """Other keys go on like this after the prefix.  A marker alone may be the key of
    another application."""
    companions_min: int

    def find(self, keys: Sequence[str]) -> str | None:
        """Return the library's prefix, with its colon, if the keys are its own."""
        keys = keys[:KEYS_MAX]
        for marker in keys:
            if marker.endswith(self.markers):
                prefix = marker[: marker.rindex(":") + 1]
                found = {
                    key
                    for key in keys
                    if key.startswith(prefix)
                    and key.startswith(self.companions, len(prefix))
                }
                if len(found) >= self.companions_min:
                    return prefix
        return None


BULL = Signature(
    markers=(":meta", ":meta-paused", ":marker", ":stalled-check"),
    companions=("id", "wait", "active", "delayed", "completed", "stalled", "priorit"),
    companions_min=2,
)
"""Bull and BullMQ; the prefix is that of one queue."""
BULL_COUNTER = "id"
DOCKET = (
    Signature(
        markers=(":stream",),
        companions=("runs:", "stream-id:", "known:", "queue"),
        companions_min=2,
    ),
    Signature(
        markers=(":workers",),
        companions=("worker-tasks:", "task-workers:"),
        companions_min=1,
    ),
)
"""Docket, also in Prefect: when it schedules a task, and a worker's heartbeat."""
