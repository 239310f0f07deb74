"""
Records which keys the commands read, so that eviction by LRU spares these keys.

Rule: R45, eviction.
"""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from twisted_kvs.commands.command import Command, Trait
from twisted_kvs.core.replica.records.recent_reads import RecentReads
from twisted_kvs.core.versions import Outline


class KeyUses(Struct, gc=False):
    """Records the reads of one step, except those that only inspect a key."""

    reads: RecentReads
    wall_us: int
    is_inspecting: bool = False

    def begin(self, command: Command[Any, Any]) -> None:
        """Note which command the next reads belong to."""
        self.is_inspecting = Trait.INSPECTS in command.traits

    def note_read(self, key: str) -> None:
        if not self.is_inspecting:
            self.reads.record_read(key, self.wall_us)

    def idle_s(self, version: Outline) -> int:
        """Return the seconds since a version was written, or its key was read."""
        used_us = max(version.ts, self.reads.last_us(version.key))
        return max(0, self.wall_us - used_us) // 1_000_000
