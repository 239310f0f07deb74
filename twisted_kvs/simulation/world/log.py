"""
The log of a store on a simulated disk: a power cut spares only what is synced (R62).

Rule: R62, the log.
"""

from __future__ import annotations

import errno
import os
import random
from pathlib import Path

from twisted_kvs.storage.log import Log

SECTOR_BYTES = 64
"""Smaller than on a real disk, so that small records are torn, too."""


class PowerCut(BaseException):
    """Ends a commit between its write to the log and the sync."""


class SimulatedLog(Log):
    """A log that knows which of its bytes the disk has, and never syncs for real."""

    def __init__(self, directory: Path, store_id: str, stored_serial: int) -> None:
        super().__init__(directory, store_id, stored_serial)
        self.refuses = self.loses_power = False
        """Whether writes find the disk full, and whether the next sync never ends."""
        self.unsynced: dict[int, list[bytes]] = {}
        """For each sector that was written since the last sync: its earlier
        contents."""

    def _open_file(self) -> int:
        return os.open(self.path, os.O_RDWR | os.O_CREAT, 0o600)

    def _write(self, data: bytes, at: int) -> None:
        assert self._descriptor is not None
        if self.refuses:
            super()._write(data[: len(data) - 1], at)
            raise OSError(errno.ENOSPC, "no room on the simulated disk")
        first = at - at % SECTOR_BYTES
        # Beyond the end of the file there are only zeros, whatever a power cut does.
        old = os.pread(self._descriptor, at + len(data) + SECTOR_BYTES - first, first)
        for start in range(0, min(len(old), at + len(data) - first), SECTOR_BYTES):
            sector = old[start : start + SECTOR_BYTES]
            self.unsynced.setdefault(first + start, []).append(sector)
        super()._write(data, at)

    def _sync(self, descriptor: int) -> None:
        if self.loses_power:
            raise PowerCut
        self.unsynced.clear()

    def close(self, *, is_complete: bool = False) -> None:
        """Keep the files: the simulated disk closes them after a crash, too."""
        super().close()

    def cut_power(self, rng: random.Random) -> int:
        """
        Give some unsynced sectors one of their earlier contents.

        :returns: how many bytes at the beginning of the log are unchanged.
        """
        data = self.path.read_bytes() if self.path.exists() else b""
        left, loss = bytearray(data), rng.choice((0.0, 0.05, 0.5, 1.0))
        for start, contents in sorted(self.unsynced.items()):
            if rng.random() < loss:
                sector = rng.choice(contents)
                left += bytes(max(0, start + len(sector) - len(left)))
                left[start : start + len(sector)] = sector
        self.unsynced.clear()
        self._progress.logged_early(0)  # The machine has restarted.
        if left != data:
            self.path.write_bytes(left)
        pairs = enumerate(zip(data, left, strict=False))
        return next((at for at, (old, new) in pairs if old != new), len(data))
