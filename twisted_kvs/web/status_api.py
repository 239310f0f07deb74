"""
The state of a node for operators: ``GET /kvs/status``.

Not part of the API for clients: fields may be added at any time.
"""

from __future__ import annotations

from typing import Literal

from twisted_kvs.core.causality import Name, VersionVector, leq
from twisted_kvs.core.release import RELEASE
from twisted_kvs.node import Node
from twisted_kvs.service.group_counts import GroupCounts


def describe(node: Node) -> dict[str, object]:
    """
    Return the state of a node and what it knows of its peers, for encoding as JSON.

    Names of fields are stable.  Durations are by the monotonic clock.  ``lag_s`` is the
    age of the oldest write of this node that a peer has not confirmed: 0 if there is
    none, null for a proxy.  ``compaction.blocked_s`` maps the members that block
    compaction to seconds, and has its first name, ``held_up_s``, too;
    ``compaction.missing`` maps writers to the counter of their last missing write that
    later writes depend on.  ``protocol.held_back_by`` lists the members that keep the
    cluster from using the version that this node speaks (R29).  The ``release`` of a
    peer is null until this node has heard from it.
    ``joining`` says why the node has not joined its cluster yet (R37), or is null.
    """
    members, replica_set, compactor = node.members, node.replica_set, node.compactor
    replica, committer = replica_set.replica, replica_set.committer
    durable, view = replica.durable, members.view
    blocked = compactor.blocked_by().items()
    blocked_s = {name: round(seconds, 1) for name, seconds in blocked}
    return {
        "name": members.me,
        "release": RELEASE,
        "actor": replica.actor,
        "boot_id": f"{node.runtime.boot_id:016x}",
        "role": "replica" if members.is_replica else "proxy",
        "removed": members.removed,
        "joining": node.seed_join.obstacle,
        "standing": node.standing.level.name.lower(),
        "replica_count": members.k,
        "replicas": list(members.replicas()),
        "view": list(view.order) or [members.me],
        "numbers": dict(view.numbers) or {members.me: 0},
        "alive": sorted(members.alive()),
        "version_vector": dict(durable.vv),
        "clock": dict(replica.reported_clock),
        "lamport": durable.lamport,
        "versions": replica_set.storage.count(),
        "size_bytes": replica_set.storage.size_bytes,
        "unfolded": committer.result.unfolded,
        "floor": dict(durable.floor),
        "compaction": {
            "stable": dict(compactor.stable),
            "passes": compactor.passes,
            "compacted": compactor.compacted,
            "seals": compactor.seals,
            "blocked_s": blocked_s,
            "held_up_s": blocked_s,
            "missing": compactor.missing(),
        },
        "protocol": {
            "version": node.protocol.version,
            "speaks": node.protocol.speaks,
            "held_back_by": node.protocol.held_back_by,
        },
        "commits": committer.commits,
        "disk_full": committer.disk_full,
        "hash_mismatches": replica_set.hash_mismatches,
        "peers": {peer: _peer(node, peer) for peer in sorted(members.peers)},
    }


def describe_groups(counts: GroupCounts) -> dict[str, object]:
    """
    Return the fields of the status that are about groups.

    Only the process of a group has ``group``, its number.  ``other_group_counts`` maps
    silent members and seeds to their ``group_count``, if that is another one.
    """
    number, groups = counts.slot_range
    return {
        **({"group": number} if groups > 1 else {}),
        "group_count": groups,
        "other_group_counts": counts.others,
    }


def compare_auth_file(
    node: Node, peer: Name
) -> Literal["same", "different", "missing"] | None:
    """
    Return whether a peer accepts the same tokens as this node.

    :returns: ``missing`` if only this node has an auth file; None if the peer has not
        said it, as release 0.3.0 does not.
    """
    mark = node.replica_set.of(peer).auth
    if mark is None:
        return None
    if mark in node.runtime.auth_marks():
        return "same"
    return "different" if mark else "missing"


def _peer(node: Node, peer: Name) -> dict[str, object]:
    state, durable = node.replica_set.of(peer), node.replica.durable.vv
    heard = node.members.liveness.last_heard_s(peer, node.runtime.now())
    behind = node.replica_set.lag_s(peer)
    return {
        "alive": peer in node.members.alive(),
        "release": state.release,
        "auth_file": compare_auth_file(node, peer),
        "heard_s_ago": None if heard is None else round(heard, 3),
        "clock_ahead_s": None if heard is None else round(state.clock_ahead_s, 3),
        "standing": state.standing.name.lower(),
        "lag_s": None if behind is None else round(behind, 3),
        "writes_behind": _writes_behind(durable, state.vv) if state.holds_all else None,
        "equal": leq(durable, state.vv) and leq(state.vv, durable),
    }


def _writes_behind(mine: VersionVector, theirs: VersionVector) -> int:
    return sum(max(0, n - theirs.get(a, 0)) for a, n in mine.items())
