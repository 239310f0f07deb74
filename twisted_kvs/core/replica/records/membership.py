"""
The membership that a node stores: the view, the replication factor K and the agreed
protocol version.

Rules: R16, view; R29, protocol version.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from twisted_kvs.core.cluster.view import ReplicaCount, View, ViewRecord
from twisted_kvs.core.replica.state import ReplicaState


def fresh_state(
    view: View, replica_count: ReplicaCount, *, assumed: int = 0
) -> ReplicaState:
    """
    Return the state record of a node with an empty store.

    :param assumed: the protocol version that it expects of its cluster.
    """
    return ReplicaState(
        vv={},
        clock={},
        lamport=0,
        holds_all=False,
        membership=ViewRecord(
            entries=view.entries, replica_count=replica_count, assumed=assumed
        ),
    )


class Membership:
    """One node's view, K and protocol version, in the applied state."""

    def __init__(self, record: ViewRecord, *, on_change: Callable[[], None]) -> None:
        """:param on_change: called after each change, which the next commit stores."""
        self.record = self.durable = record
        self.view = View(record.entries)
        self._on_change = on_change

    @property
    def replica_count(self) -> ReplicaCount:
        """The replication factor K, as a last-writer-wins register."""
        return self.record.replica_count

    @property
    def started_with_k(self) -> int | None:
        return self.record.started_with_k

    def committed(self, record: ViewRecord) -> None:
        self.durable = record

    def set_view(self, view: View, replica_count: ReplicaCount) -> None:
        if view != self.view or replica_count != self.replica_count:
            self.view = view
            self._change(entries=view.entries, replica_count=replica_count)

    def set_started_with_k(self, k: int | None) -> None:
        if k != self.started_with_k:
            self._change(started_with_k=k)

    def set_after_move(self, after_move: bool) -> None:
        if after_move != self.record.after_move:
            self._change(after_move=after_move)

    def set_has_served(self, has_served: bool) -> None:
        if has_served != self.record.has_served:
            self._change(has_served=has_served)

    def use_protocol(self, version: int) -> None:
        """Use a newer protocol version from the next commit on."""
        if version > self.record.protocol:
            self._change(protocol=version)

    def assume(self, version: int) -> None:
        """Assume a newer protocol version, which raises the store's format."""
        if version > self.record.assumed:
            self._change(assumed=version)

    def drop_assumption(self) -> None:
        """
        Stop assuming that the cluster speaks the newest protocol version: after a
        restart, too, use only the version that the members have agreed on.
        """
        self._change(assumed=0)

    def _change(self, **changes: object) -> None:
        self.record = msgspec.structs.replace(self.record, **changes)
        self._on_change()
