"""Where the stores of a machine are (G2)."""

from __future__ import annotations

from pathlib import Path

from twisted_kvs.slots import Share


def directory_of(root: Path, share: Share) -> Path:
    """Return the data directory of a group."""
    if share.groups == 1:
        return root
    return root / f"groups-{share.groups}" / str(share.number)
