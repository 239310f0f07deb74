"""
Tells the writes of majority keys from all others that a replica has stored.

A vote names only these.  So the next primary need not have the writes of other keys.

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

    def noted(self, state: ReplicaState) -> WireVector:
        """Return the vector of a state; all its writes if it had other patterns."""
        mark, vector = state.majority_writes or (None, {})
        return vector if mark == self.patterns_mark else state.vv

    def visible(self, state: ReplicaState) -> VersionVector:
        """Return that vector without the versions that are only staged."""
        return meet(self.noted(state), state.vv)

    def after(
        self, state: ReplicaState, stored: Iterable[Version]
    ) -> tuple[int, WireVector]:
        """Return the field for the next state, whose commit stores these versions."""
        vector = self.noted(state)
        for one in stored:
            if one.counter > vector.get(one.actor, 0) and head_of(one.key) in self.keys:
                vector = including(vector, one.dot)
        return self.patterns_mark, vector
