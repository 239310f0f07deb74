"""Functions that inspect simulated nodes and describe their answers."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from twisted.python.failure import Failure

from twisted_kvs.core.versions import Antichain, winner
from twisted_kvs.node import Node
from twisted_kvs.web.api import Answer

from .cluster import SimulatedCluster


def is_idle(node: Node) -> bool:
    """
    Return whether a node has no work under way.

    It has no open request, commit, data transfer or gossip exchange, and it avoids no
    peer because of a recent failure.
    """
    return (
        not node.in_flight.count
        and node.replica.idle
        and node.receiver.receiving is None
        and not node.committer.result.unfolded
        and not node.committer.full
        and not node.pulls._running
        and not any(q.flying or q.versions for q in node.pushes._queues.values())
        and not node.exchanges.under_way
        and not any(node.members.skipped(peer) for peer in node.members.peers)
    )


def still_kept(
    cluster: SimulatedCluster,
    keys: Iterable[str],
    is_excused: Callable[[Antichain], bool] = lambda _: False,
) -> str | None:
    """
    Describe a tombstone or causal history that a replica still keeps although
    compaction should remove it; None if there is none.
    """
    for node in cluster.nodes.values():
        if not node.members.is_replica:
            continue
        for key in keys:
            siblings = cluster.disks[node.me].versions(key)
            won = winner(siblings)
            # A delete of missing writes stays, because these may return (R28).
            stays = node.replica.cuts.known and any(
                v.value is None and v.expires > cluster.wall_us(node.me)
                for v in siblings
            )
            deleted = won is not None and won.is_over(0) and not is_excused(siblings)
            # Beside an eviction the pasts decide the winner (R45).
            needs_pasts = any(v.evicted for v in siblings)
            has_history = any(v.past for v in siblings) and not needs_pasts
            if (deleted and not stays) or has_history:
                return f"{siblings} at {node.me}"
    return None


def tell(result: Answer | Failure) -> str:
    """Return an HTTP answer or a failure as one line of a trace."""
    if isinstance(result, Failure):
        return f"{type(result.value).__name__}: {result.value}"
    stale = " stale" if "KVS-Stale" in dict(result.headers) else ""
    return f"{result.status}{stale} {result.body[:60].decode(errors='replace')}"
