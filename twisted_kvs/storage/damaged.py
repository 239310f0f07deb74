"""Records the stored values that fail their checksum when they are read."""

from __future__ import annotations

from pathlib import Path

from twisted.logger import Logger

from twisted_kvs.core.causality import Dot

NOTED_MAX = 1000


class DamagedValues:
    """Logs each damaged value once, when it is first read."""

    _log = Logger()

    def __init__(self, database: Path) -> None:
        self._database = database
        self._dots: set[Dot] = set()

    def __len__(self) -> int:
        """Return how many damaged values were found, at most ``NOTED_MAX``."""
        return len(self._dots)

    def note(self, dot: Dot) -> None:
        if dot not in self._dots and len(self._dots) < NOTED_MAX:
            self._dots.add(dot)
            self._log.error(
                "{database}: the value of write {actor}:{counter} is damaged; this "
                "node asks other replicas for it. Check the disk, and replace the data",
                database=self._database,
                actor=dot[0],
                counter=dot[1],
            )
