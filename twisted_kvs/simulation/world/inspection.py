"""
Inspects nodes, and describes their answers.

Rule: R45, eviction.
"""

from __future__ import annotations

from collections.abc import Iterable

from twisted.python.failure import Failure

from twisted_kvs.core.versions import winner
from twisted_kvs.node import Node
from twisted_kvs.web.api import Answer

from .cluster import SimulatedCluster


def is_idle(node: Node) -> bool:
    """Return whether a node has no work under way, and skips no peer."""
    return (
        not node.requests.routing.in_flight.count
        and node.replica.idle
        and node.replication.delta_receiver.receiving_from is None
        and not node.committer.result.unfolded
        and not node.committer.is_failing
        and not node.replication.pulls._running
        and not any(
            q.is_in_flight or q.versions
            for q in node.replication.pushes._queues.values()
        )
        and not node.replication.exchanges.under_way
        and not any(node.members.skipped(peer) for peer in node.members.peers)
    )


def not_compacted(
    cluster: SimulatedCluster, keys: Iterable[str], *, deletes: bool = True
) -> str | None:
    """
    Describe a tombstone or past that a replica has not compacted, or return None.

    :param deletes: False: look only for pasts.
    """
    for node in cluster.nodes.values():
        if not node.members.is_replica:
            continue
        for key in keys:
            siblings = cluster.disks[node.me].stored(key)
            shown = winner(siblings)
            is_deleted = deletes and shown is not None and shown.is_over(0)
            # Allow the siblings of an eviction their pasts: these decide the winner.
            needs_pasts = any(v.evicted for v in siblings)
            has_history = any(v.past for v in siblings) and not needs_pasts
            if is_deleted or has_history:
                return f"{siblings} at {node.me}"
    return None


def describe(result: Answer | Failure) -> str:
    """Return an HTTP answer or a failure as one line of a trace."""
    if isinstance(result, Failure):
        return f"{type(result.value).__name__}: {result.value}"
    stale = " stale" if "KVS-Stale" in dict(result.headers) else ""
    return f"{result.status}{stale} {result.body[:60].decode(errors='replace')}"
