"""The families of the width, and which of their jobs a run times."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from .families import (
    hashes,
    keys,
    lists,
    pubsub,
    scripts,
    sets,
    streams,
    strings,
    tools,
    web,
    zsets,
)
from .jobs import Job

BESIDE_REDIS = {
    "strings": strings.jobs,
    "hashes": hashes.jobs,
    "sets": sets.jobs,
    "zsets": zsets.jobs,
    "lists": lists.jobs,
    "streams": streams.jobs,
    "keys": keys.jobs,
    "scripts": scripts.jobs,
    "pubsub": pubsub.jobs,
}
FAMILIES = BESIDE_REDIS | {"web": web.jobs, "tools": tools.jobs}
QUIET_S = {1: 4.0, 3: 11.0}
"""
By the number of nodes, how long a store must not write to count as idle.

One node compacts at least every three seconds, and cleans up after five.  Three wait
for each other's reports, and may clean up in between.  So for them the clean-up always
counts.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What to measure, and beside what."""

    parts: tuple[str, ...] = ()
    """Families, or jobs as ``FAMILY.JOB``; none: all."""
    checkout: Path | None = None
    """A directory, the wheel of the last release, or an interpreter; None: Redis."""
    nodes: int = 1
    pairs: int = 3
    sizes: tuple[int, ...] = (2000, 20_000)
    """The ratios are those of the last size.  A checkout is compared only at that."""
    calls: int = 1000
    waits_until_idle: bool = True

    @property
    def quiet_s(self) -> float:
        return QUIET_S[self.nodes] if self.waits_until_idle else 0

    @property
    def families(self) -> list[str]:
        """The families with a chosen job."""
        chosen = {part.partition(".")[0] for part in self.parts or FAMILIES}
        return [family for family in FAMILIES if family in chosen]

    def has_whole(self, family: str) -> bool:
        return family in (self.parts or FAMILIES)

    def has(self, family: str, job: Job) -> bool:
        """Whether a job gets a row."""
        is_chosen = self.has_whole(family) or f"{family}.{job.name}" in self.parts
        return is_chosen and bool(job.name)


def part_names() -> list[str]:
    """Return all that ``Plan.parts`` may have."""
    names = list(FAMILIES)
    for family, jobs in FAMILIES.items():
        names += [f"{family}.{job.name}" for job in jobs(500, 1) if job.name]
    return names
