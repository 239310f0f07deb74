"""
Tracks which of the writes that a replica has stored are writes of majority keys.

A primary of majority keys must first have the writes that the members name in their
votes.  A vote names only the writes that are tracked here.  So the next primary need
not wait for the writes of other keys.

Rule: R53, majority keys.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from twisted_kvs.core.causality import VersionVector, including, meet
from twisted_kvs.core.formats.wire import WireVector
from twisted_kvs.core.keys.rows import head_of
from twisted_kvs.core.keys.rules import KeyRules
from twisted_kvs.core.replica.state import ReplicaState
from twisted_kvs.core.versions import Version


class MajorityWrites(NamedTuple):
    """Reads and extends ``ReplicaState.majority_writes``."""

    rules: KeyRules

    def _covering(self, state: ReplicaState) -> WireVector:
        """
        Return a vector that covers the writes of majority keys in a state record; if
        the record was stored with other majority keys, return its whole version vector.
        """
        mark, vector = state.majority_writes or (None, {})
        return vector if mark == self.rules.majority_mark else state.vv

    def visible(self, state: ReplicaState) -> VersionVector:
        """
        Return a vector that covers the writes of majority keys, except writes in a
        stage that is not visible yet.
        """
        return meet(self._covering(state), state.vv)

    def after(
        self, state: ReplicaState, stored: Iterable[Version]
    ) -> tuple[int, WireVector] | None:
        """
        Return ``majority_writes`` for the next state, whose commit adds ``stored``;
        None if the node has no majority keys.
        """
        if not self.rules.has_majority_keys:
            return None
        vector, rule_of = self._covering(state), self.rules.of
        for new in stored:
            is_new = new.counter > vector.get(new.actor, 0)
            if is_new and rule_of(head_of(new.key)).needs_majority:
                vector = including(vector, new.dot)
        return self.rules.majority_mark, vector
