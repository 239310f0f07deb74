"""
Readiness: whether clients should use a node, the same for all of its ports.

A node is ready if no other known node would give clients better answers: it is a
serving (caught-up) replica, or reaches one.  If no live replica is known to have caught
up, a provisional replica is enough: one that answers without having caught up, and
marks its answers as stale.  Otherwise a partition without a serving replica would have
no ready node.

A node with a full disk or too much load stays ready: it still answers reads, and tells
clients when to retry.
"""

from __future__ import annotations

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.messages.peer import Standing
from twisted_kvs.replication.replica_set import ReplicaSet


def find_obstacle(
    members: Members, replica_set: ReplicaSet, own: Standing
) -> str | None:
    """Return why clients should use another node; None if this one is ready."""
    if members.removed:
        return f"{members.me} was removed from the view"
    standings = {
        name: own if name == members.me else replica_set.of(name).standing
        for name in members.replicas()
    }
    required = Standing.PROVISIONAL
    if Standing.SERVING in standings.values():
        required = Standing.SERVING
    for name, standing in standings.items():
        if standing is required and (name == members.me or not members.skipped(name)):
            return None
    if required is Standing.SERVING:
        return "no serving replica can be reached"
    return "still looking for a serving replica"
