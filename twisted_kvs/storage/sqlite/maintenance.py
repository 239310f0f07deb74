"""The slices of a store's maintenance.  They block, so they run on its thread."""

from __future__ import annotations

from .file_space import MaintenanceTask
from .writing import CommitWriter


def maintain_slice(writer: CommitWriter, due: MaintenanceTask) -> MaintenanceTask:
    """Do one step of database maintenance, and return the kind that is due next."""
    writer.maintain(due)
    return writer.due


def checkpoint_slice(writer: CommitWriter) -> tuple[int, MaintenanceTask]:
    """Checkpoint the log; return its size, and the maintenance that is due."""
    return writer.space.checkpoint(), writer.due
