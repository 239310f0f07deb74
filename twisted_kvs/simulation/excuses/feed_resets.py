"""
Excuses for a reset of the change feed: deletes of which a node has no record.

A node remembers compacted deletes as graves.  It loses graves in a full join (a
catch-up that compares all versions), when it deletes all its data as a proxy, and when
there are more than its limit.

Rule: R26, feed.
"""

from __future__ import annotations

from itertools import islice

from twisted_kvs.core.causality import Name, VersionVector
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.simulation.model.oracle import Oracle, covered


class LostGraves:
    """Records when each node has last lost graves."""

    def __init__(self, oracle: Oracle, graves_min: int) -> None:
        """:param graves_min: how many graves every node must be able to keep."""
        self._oracle, self._graves_min = oracle, graves_min
        self._writes_before: dict[Name, int] = {}
        """How many writes had been made when each node last lost graves."""

    def on_commit(self, name: Name, commit: Commit, *, seals: int) -> None:
        """
        Record whether a commit may make a node lose graves.

        :param seals: how many deletes all nodes have compacted so far.
        """
        is_full_join = commit.validate is not None and commit.validate.fence is not None
        may_overflow = commit.burials is not None and seals > self._graves_min
        if is_full_join or commit.forget_all or may_overflow:
            self._writes_before[name] = len(self._oracle.writes)

    def excuse_reset(self, name: Name, received: VersionVector) -> bool:
        """
        Return whether a node may reset a reader: the reader's vector ``received`` lacks
        a write that was made before the node last lost graves.
        """
        earlier = islice(self._oracle.writes.values(), self._writes_before.get(name, 0))
        return not all(covered(write, received) for write in earlier)
