"""
The log lines at a node's start about settings that have no effect in its situation.

An operator sets ``KVS_WRITE_COPIES=2`` on a single node.  The node accepts it, and
answers each write when one disk has it.  Without a line in the log, the operator would
rely on a second copy that does not exist.

These lines are no warnings: ``kvs init`` and the chart give all nodes the same
settings, and a setting begins to work when the cluster grows.
"""

from __future__ import annotations

from twisted_kvs.cluster.members import Members

from .configuration.options import Configuration


def unused_settings(configuration: Configuration, members: Members) -> list[str]:
    """Return one line for each setting that was given and has no effect, with why."""
    settings, given = configuration.settings, configuration.given
    # A node that is joining does not know its cluster yet.
    is_known, count = not members.joining, len(members.peers) + 1
    is_alone = is_known and members.alone
    has_one_replica = is_known and min(members.k, count) == 1
    joins = members.joining and not configuration.first_view
    one_replica = "while the cluster has only one replica"
    alone = "while this node is the only member"
    table: tuple[tuple[str, object, str], ...] = (
        ("K", joins, "because this node takes K from the cluster that it joins"),
        (
            "K",
            is_known and members.k > count,
            f"above {count}, the number of members; add nodes for more replicas",
        ),
        (
            "VIEW",
            not configuration.first_view,
            "because it does not name this node, which joins through KVS_JOIN",
        ),
        (
            "KVS_WRITE_COPIES",
            has_one_replica,
            f"{one_replica}: an acknowledged write is on one node only",
        ),
        ("KVS_SPREAD", settings.spread and has_one_replica, one_replica),
        ("KVS_DEAD_AFTER_S", is_alone, alone),
        ("KVS_ALLOWED_HOSTS", configuration.auth_file, "because clients need tokens"),
        ("KVS_LINK_PROXY", not configuration.link_file, "without KVS_LINK"),
        ("KVS_REDIS_LOCAL", settings.redis_local and is_alone, alone),
        (
            "KVS_LOCAL_KEYS",
            not (settings.site or settings.redis_local),
            "without KVS_SITE, because the primary of the cluster then orders all "
            "Redis commands",
        ),
        (
            "KVS_ORDERED_KEYS",
            not ((settings.site and settings.local_keys) or settings.redis_local),
            "without KVS_SITE and KVS_LOCAL_KEYS, or KVS_REDIS_LOCAL, because the "
            "primary of the cluster then orders all Redis commands",
        ),
        (
            "KVS_REDIS_COMMIT_MS",
            settings.redis_commit_ms and not configuration.redis_listen,
            "for the clients of this node, because only a Redis port gives early "
            "answers; see KVS_REDIS_LISTEN",
        ),
        (
            "KVS_REDIS_COMMIT_MS",
            settings.redis_commit_ms and members.sites.is_solitary and not is_alone,
            "while this node is not the primary, because with KVS_REDIS_LOCAL it runs "
            "the writes of its clients itself, and only a primary answers early",
        ),
        (
            "KVS_SCRIPT_CPU_S",
            not settings.redis_scripts,
            "because KVS_REDIS_SCRIPTS turns scripts off",
        ),
    )
    return [
        f"{name} has no effect {reason}"
        for name, applies, reason in table
        if applies and name in given
    ]
