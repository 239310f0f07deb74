"""The slices of a store's maintenance.  They block, so they run on its thread."""

from __future__ import annotations

from .file_space import MaintenanceTask
from .writing import CommitWriter


def maintain_slice(
    writer: CommitWriter, task: MaintenanceTask, is_published: bool
) -> MaintenanceTask:
    """
    Do one slice of database maintenance, and return the next task.

    :param is_published: whether readers see all commits that come before this slice.
    """
    writer.maintain(task)
    if is_published:
        writer.renew_marks()
    return writer.next_task


def checkpoint_slice(writer: CommitWriter) -> tuple[int, MaintenanceTask]:
    """Checkpoint the WAL; return its size, and the next task."""
    return writer.space.checkpoint(), writer.next_task
