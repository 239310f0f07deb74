"""
Tracks which of the writes that a replica has stored are writes of majority keys.

A primary of majority keys must first have the writes that the members name in their
votes.  A vote names only the writes that are tracked here.  So the next primary need
not wait for the writes of other keys.

Rule: R53, majority keys.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import NamedTuple

from twisted_kvs.core.causality import VersionVector, including, meet
from twisted_kvs.core.formats.wire import WireVector
from twisted_kvs.core.keys.rows import head_of
from twisted_kvs.core.replica.state import ReplicaState
from twisted_kvs.core.versions import Version


class MajorityWrites(NamedTuple):
    """Reads and extends ``ReplicaState.majority_writes``."""

    keys: Container[str]
    patterns_mark: int
    """A checksum of the configured patterns of majority keys."""

    def _covering(self, state: ReplicaState) -> WireVector:
        """
        Return a vector that covers the writes of majority keys in a state record; if
        the record was stored with other key patterns, return its whole version vector.
        """
        mark, vector = state.majority_writes or (None, {})
        return vector if mark == self.patterns_mark else state.vv

    def visible(self, state: ReplicaState) -> VersionVector:
        """
        Return a vector that covers the writes of majority keys, except writes in a
        stage that is not visible yet.
        """
        return meet(self._covering(state), state.vv)

    def after(
        self, state: ReplicaState, stored: Iterable[Version]
    ) -> tuple[int, WireVector]:
        """
        Return ``majority_writes`` for the next state, whose commit adds ``stored``.
        """
        vector = self._covering(state)
        for new in stored:
            if new.counter > vector.get(new.actor, 0) and head_of(new.key) in self.keys:
                vector = including(vector, new.dot)
        return self.patterns_mark, vector
