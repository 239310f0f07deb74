"""
The log and the journal on a simulated disk: a power cut spares only what is synced.

Rules: R55, early answers; R62, the log.
"""

from __future__ import annotations

import errno
import os
import random
from pathlib import Path

from twisted_kvs.storage.faults import read_file, write_at
from twisted_kvs.storage.journal import Journal
from twisted_kvs.storage.log import Log

SECTOR_BYTES = 64
"""Smaller than on a real disk, so that small records are torn, too."""


class PowerCut(BaseException):
    """Ends a commit between its write to the log and the sync."""


class Sectors:
    """Writes a file, and knows which of its bytes the disk may lack."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.refuses = False
        """Whether writes find the disk full."""
        self.unsynced: dict[int, list[bytes]] = {}
        """For each sector that was written since the last sync: its earlier
        contents."""

    def write(self, descriptor: int, data: bytes, at: int) -> None:
        if self.refuses:
            write_at(descriptor, data[: len(data) - 1], at)
            raise OSError(errno.ENOSPC, "no room on the simulated disk")
        first = at - at % SECTOR_BYTES
        # Beyond the end of the file there are only zeros, whatever a power cut does.
        old = os.pread(descriptor, at + len(data) + SECTOR_BYTES - first, first)
        for start in range(0, at + len(data) - first, SECTOR_BYTES):
            sector = old[start : start + SECTOR_BYTES].ljust(SECTOR_BYTES, b"\0")
            self.unsynced.setdefault(first + start, []).append(sector)
        write_at(descriptor, data, at)

    def cut_power(self, rng: random.Random) -> int:
        """
        Give some unsynced sectors one of their earlier contents.

        :returns: how many bytes at the beginning of the file are unchanged.
        """
        data = read_file(self._path)
        left, loss = bytearray(data), rng.choice((0.0, 0.05, 0.5, 1.0))
        for start, contents in sorted(self.unsynced.items()):
            if rng.random() < loss:
                sector = rng.choice(contents)
                left += bytes(max(0, start + len(sector) - len(left)))
                left[start : start + len(sector)] = sector
        self.unsynced.clear()
        if left != data:
            self._path.write_bytes(left)
        pairs = enumerate(zip(data, left, strict=False))
        return next((at for at, (old, new) in pairs if old != new), len(data))


class SimulatedLog(Log):
    """A log that never syncs for real."""

    def __init__(self, directory: Path, store_id: str, stored_serial: int) -> None:
        super().__init__(directory, store_id, stored_serial)
        self.sectors = Sectors(self.path)
        self.loses_power = False
        """Whether the next sync never ends."""

    def _open_file(self) -> int:
        return os.open(self.path, os.O_RDWR | os.O_CREAT, 0o600)

    def _write(self, data: bytes, at: int) -> None:
        assert self._descriptor is not None
        self.sectors.write(self._descriptor, data, at)

    def _sync(self, descriptor: int) -> None:
        if self.loses_power:
            raise PowerCut
        self.sectors.unsynced.clear()

    def close(self, *, is_complete: bool = False) -> None:
        """Keep the files: the simulated disk closes them after a crash, too."""
        super().close()


class SimulatedJournal(Journal):
    """A journal of which a power cut may take any sector."""

    def __init__(self, directory: Path, store_id: str) -> None:
        super().__init__(directory, store_id)
        self.sectors = Sectors(self.path)

    def _write(self, data: bytes, at: int) -> None:
        self.sectors.write(self._opened(), data, at)

    def close(self, *, is_complete: bool = False) -> None:
        """Keep the file: the simulated disk closes it after a crash, too."""
        super().close()

    def cut_power(self, rng: random.Random) -> int:
        """Lose some sectors; return how many bytes at the beginning are unchanged."""
        self._progress.journal_ends_at(0)  # The machine has restarted.
        return self.sectors.cut_power(rng)
