"""How a long comparison reports to its user; ``cli/progress.py`` prints that."""

from __future__ import annotations

from typing import Protocol


class ProgressApi(Protocol):
    """Takes the state of the work, and its warnings."""

    def show(self, state: str) -> None:
        """Show the state of the work; it replaces the earlier one."""

    def warn(self, message: str) -> None:
        """Show a warning, which stays."""
