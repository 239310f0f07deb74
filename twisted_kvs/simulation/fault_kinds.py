"""
The kinds of faults that the simulator injects: the operations that cause each, and the
event that shows it has happened.

If a planned fault does not happen by itself, operations that are certain to cause it
are added at the end of the run.  If it has still not happened, the run is an error.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType

Op = tuple[object, ...]
Ops = Mapping[str, tuple[Sequence[object], ...]]
"""A table of simulator operations: each name with the values that its arguments are
drawn from, simplest first."""

NODE = range(5)
KEY = range(3)
DRAW = range(1000)
NEW_NODES_MAX = 2
"""The most nodes that operators add to the initial nodes of a simulated cluster."""
YES_NO = (True, False)
MESSAGES = (
    # The delta of an Exchange relies on what the receiver said before.
    *["Exchange"] * 5,
    "ExchangeAnswer",
    "HelloAnswer",
    "Pull",
    "PullAnswer",
    "NextPart",
    "PartAnswer",
    "Push",
    "PushAnswer",
    "Forward",
    "ForwardGets",
    *["Forwarded"] * 2,  # Forwarded answers both Forward and ForwardGets.
)
"""Kinds of messages during which a process can be killed."""
_WELL: tuple[Op, ...] = (("repair_nodes",), ("heal",), ("end_noise",))
_MEMBERS: tuple[Op, ...] = (*_WELL, ("advance", 1100), ("readd_removed",))
_WRITES: tuple[Op, ...] = (("advance", 1600), ("write_at_all_nodes", 0))


@dataclass(frozen=True, slots=True)
class Fault:
    """
    One kind of fault that ``kvs simulate`` can inject, with the operations that cause
    it.
    """

    name: str
    says: str
    event: str
    """The name of the simulation's counter that shows whether this kind of fault has
    really had an effect in a run."""
    ops: Ops
    """The simulator operations from which a random run draws if it includes this kind
    of fault.  The first one causes the fault; the others end it or are scenarios with
    it."""
    provoke: tuple[Op, ...]
    """The simulator operations that are certain to cause this fault; they are added at
    the end of a run in which it was planned and has not happened."""
    lasts: bool = False
    """Whether this kind of fault, such as message loss, stays on after it is injected,
    so that simulated time must pass for it to do harm."""
    at_end: bool = False
    """Whether this kind of fault may take effect only at the end of a simulation run,
    as disk corruption does, so that it is not reported as missing before."""
    along: Mapping[str, Ops] = field(default_factory=dict)
    """Simulator operations that combine this kind of fault with a second one, such as a
    restart in a partition, by the name of the second.  They are drawn only if the run
    allows that kind, too."""


def _of_all(*op: object) -> tuple[Op, ...]:
    """
    Return a simulator operation, such as a backup, once for each node of the cluster,
    including nodes that are added later.
    """
    name, *arguments = op
    return tuple((name, node, *arguments) for node in range(len(NODE) + NEW_NODES_MAX))


_ROWS = (
    Fault(
        "loss",
        "messages are lost",
        "lost",
        {"lose": ((5, 20, 50),), "end_noise": ()},
        (*_MEMBERS, ("lose", 100), ("advance", 4000), ("end_noise",)),
        lasts=True,
    ),
    Fault(
        "duplication",
        "messages arrive twice",
        "duplicated",
        {"duplicate": ((10, 50),), "end_noise": ()},
        (*_MEMBERS, ("duplicate", 100), ("advance", 4000), ("end_noise",)),
        lasts=True,
    ),
    Fault(
        "reordering",
        "messages overtake each other",
        "reordered",
        {"reorder": ((10, 50),), "end_noise": ()},
        # Duplicates, because few links carry two messages at the same time by
        # themselves.
        (
            *_MEMBERS,
            ("duplicate", 100),
            ("reorder", 50),
            *_WRITES,
            ("advance", 4000),
            ("end_noise",),
        ),
        lasts=True,
    ),
    Fault(
        "delay",
        "messages are slow",
        "delayed",
        {"delay": ((20, 150),), "end_noise": ()},
        (*_MEMBERS, ("delay", 2000), *_WRITES, ("advance", 5000), ("end_noise",)),
        lasts=True,
    ),
    Fault(
        "garbage",
        "messages arrive with an invalid signature",
        "garbage",
        {"corrupt_messages": ((10, 50),), "end_noise": ()},
        (*_MEMBERS, ("corrupt_messages", 100), ("advance", 4000), ("end_noise",)),
        lasts=True,
    ),
    Fault(
        "one-way-cut",
        "a link fails in one direction",
        "lost by: one way",
        {"cut_one_way": (NODE, NODE), "heal": (), "send_only_vectors": (NODE, NODE)},
        (*_MEMBERS, ("cut_one_way", 0, 1), ("advance", 5000), ("heal",)),
        lasts=True,
    ),
    Fault(
        "partition",
        "the network is split into two parts",
        "lost by: partition",
        {
            "partition": (range(1, 31),),
            "heal": (),
            "hear_of_missing_write": (NODE, NODE),
            "isolate_proxies": (NODE,),
            "renew_deleted_value": (NODE, KEY),
            "lock_in_partition": (NODE, KEY),
            "change_on_both_sides": (NODE, DRAW),
            "empty_from_both_sides": (NODE,),
            "count_during_delete": (NODE, KEY),
        },
        (*_MEMBERS, ("partition", 1), ("advance", 4000), ("heal",)),
        lasts=True,
        along={
            "restart": {
                "restart_in_partition": (NODE, NODE),
                "fold_in_partition": (NODE, KEY),
            }
        },
    ),
    Fault(
        "isolated-proxy",
        "a proxy reaches no other node",
        "lost by: isolated proxy",
        {
            "isolate": (NODE,),
            "heal": (),
            "drop_writes_at_proxy": (NODE, NODE),
            "write_at_isolated_proxy": (NODE, NODE),
            "renew_compacted_value": (NODE, KEY),
            "count_at_isolated_proxy": (NODE, KEY),
        },
        (*_MEMBERS, ("advance", 5000), ("isolate", 0), ("advance", 4000), ("heal",)),
        lasts=True,
        along={"slow-disk": {"delete_during_commit": (NODE, NODE)}},
    ),
    Fault(
        "crash",
        "a process is killed, its disk is kept",
        "crashed",
        {"kill": (NODE,), "start": (NODE,)},
        (("repair_nodes",), ("kill", 0)),
    ),
    Fault(
        "stop",
        "a process, often the primary, is stopped in order",
        "stopped",
        {
            "stop": (NODE, (False, True)),
            "start": (NODE,),
            "restart_primary": (DRAW, (False, False, True)),
        },
        (("repair_nodes",), ("stop", 0)),
        along={"views": {"remove_primary": (NODE, DRAW), "move_primary": (NODE, DRAW)}},
    ),
    Fault(
        "lost-disk",
        "a process is killed, its disk is lost",
        "disk lost",
        {
            "wipe": (NODE,),
            "start": (NODE,),
            "replace": (NODE,),
            "replace_at_message": (NODE, NODE, MESSAGES),
            "copy_without_snapshots": (NODE, NODE),
            "close_snapshots": (NODE,),
            "lose_only_copy": (NODE, NODE, (False,)),
        },
        (("repair_nodes",), ("wipe", 0)),
        along={"old-backup": {"lose_only_copy": (NODE, NODE, YES_NO)}},
    ),
    Fault(
        "restart",
        "a process is killed and started again at once",
        "restarted",
        {
            "restart": (NODE,),
            "start": (NODE,),
            "restart_at_message": (NODE, NODE, MESSAGES),
            "restart_and_count": (KEY, (1, 3)),
        },
        (("repair_nodes",), ("restart", 0)),
    ),
    Fault(
        "old-backup",
        "a node is started from an old backup of its disk",
        "restored",
        {
            "rollback": (NODE,),
            "restore": (NODE,),
            "backup": (NODE,),
            "restore_deleted_key": (NODE, NODE),
            "change_in_old_backup": (NODE, KEY),
        },
        (
            *_WELL,
            *_of_all("backup"),
            *_WRITES,
            ("advance", 1100),
            ("restore", 0),
        ),
    ),
    Fault(
        "twins",
        "two processes run under one name",
        "two under one name",
        {
            "twin": (NODE, YES_NO),
            "stop_twin": (NODE,),
            "pull_from_twins": (NODE, NODE),
        },
        (*_WELL, ("twin", 0, False)),
    ),
    Fault(
        "skew",
        "wall clocks are wrong by up to two hours",
        "written with a wrong clock",
        {"skew": (NODE, (0, -7200, -1, 1, 3600))},
        (*_WELL, *_of_all("skew", 3600), *_WRITES, ("advance", 1100)),
    ),
    Fault(
        "clock-back",
        "wall clocks step back",
        "written before the last write",
        {"rewind": (NODE, (1, 60, 7200)), "step_clock_back": (NODE, (1, 60, 7200))},
        (
            *_WELL,
            *_WRITES,
            *_WRITES,
            ("advance", 1100),
            *_of_all("step_clock_back", 60),
            *_WRITES,
            *_WRITES,
            ("advance", 1100),
        ),
    ),
    Fault(
        "pause",
        "a process is suspended, then gets all messages that came meanwhile",
        "stood still",
        {"pause": (NODE, (40, 300, 1100, 4000)), "suspend_vm": (NODE, range(2))},
        (("repair_nodes",), ("pause", 0, 1500), ("advance", 1600)),
        lasts=True,
    ),
    Fault(
        "busy",
        "many clients run slow scripts, which hold their node",
        "held by work",
        {"busy": ((6, 12, 30), (20, 100, 200), DRAW)},
        (*_MEMBERS, ("advance", 3000), ("busy", 6, 100, 0)),
    ),
    Fault(
        "full-disk",
        "commits fail because the disk is full",
        "commits refused",
        {"fill": (NODE,), "full": (NODE, YES_NO)},
        (*_WELL, *_of_all("full", True), *_WRITES, ("advance", 1100)),
    ),
    Fault(
        "slow-disk",
        "commits are slow",
        "commits slow",
        {"slow": (NODE, (40, 200, 900))},
        (*_WELL, *_of_all("slow", 900), *(_WRITES * 3), ("advance", 1100)),
        lasts=True,
    ),
    Fault(
        "views",
        "members are removed and return, new ones are added",
        "view changed",
        {
            "view": (NODE, NODE),
            "join": (NODE, NODE),
            "add_new_node": (NODE,),
            "join_by_seeds": (NODE, KEY),
            "rejoin_with_empty_disk": (NODE, KEY),
            "readd_on_both_sides": (NODE, NODE),
            "remove_all_replicas": (NODE, NODE),
            "remove_during_write": (NODE, NODE),
        },
        (*_MEMBERS, ("advance", 3000), ("view", 0, 1), ("advance", 1100)),
        along={"crash": {"remove_each_other": (NODE, NODE)}},
    ),
    Fault(
        "exile",
        "a removed member returns after the others have compacted deletes",
        "exiled",
        {
            "return_after_compaction": (NODE, NODE),
            "seal_without_loser": (NODE, NODE),
            "give_up_on_both_sides": (NODE, NODE),
            "return_deleted_write": (NODE, NODE),
            "change_at_removed_member": (NODE, KEY),
            "empty_with_dead_member": (NODE, NODE),
        },
        (*_MEMBERS, ("advance", 3000), ("return_after_compaction", 0, 0)),
    ),
    Fault(
        "k-change",
        "a node is started with another K",
        "K changed",
        {"k": (NODE, (1, 2, 3))},
        (*_WELL, ("k", 0, 1), ("advance", 2000), ("k", 0, 2)),
    ),
    Fault(
        "updates",
        "nodes of the last release are updated, one after the other, and put back",
        "updated",
        {"update": (NODE,), "downgrade": (NODE,), "update_all_but_one": (NODE, NODE)},
        _of_all("update"),
        at_end=True,
        along={"lost-disk": {"reinstall": (NODE,)}},
    ),
    Fault(
        "broken-disk",
        "stored data is damaged silently",
        "disk damaged",
        {"corrupt_disk": (NODE,)},
        (("corrupt_disk", 0),),
        at_end=True,
    ),
)
FAULTS: Mapping[str, Fault] = MappingProxyType({row.name: row for row in _ROWS})
GAPS_MS = (0, 0, 5, 60, 400, 1500, 4000)
"""The delays in milliseconds, one of which is drawn, between the restarts of two
simulated machines when a cluster is split into more groups (shards)."""
GROUP_FAULTS = (
    Fault(
        "split",
        "machines are started with more groups, together or one after the other",
        "split",
        {"split_one": (NODE, (2, 4)), "split_all": (NODE, (2, 4), GAPS_MS)},
        (),
    ),
    Fault(
        "move",
        "a member is moved to the end of the view",
        "moved",
        {
            "move": (NODE, NODE),
            "rotate": (NODE, KEY, (1, 2, 3)),
            "remove_and_move": (NODE, YES_NO),
        },
        (),
    ),
)
"""The faults of sharded clusters: splits and moves.  Only ``group_histories.py`` draws
them, and they are never forced at the end of a run."""
SITE_FAULTS = (
    Fault(
        "site-cut",
        "a site reaches no other site",
        "lost by: site cut",
        {"cut_site": (NODE, (0, 200, 4000))},
        (),
    ),
    Fault(
        "site-restart",
        "nodes of a site are restarted in order, while its clients race",
        "site restarted",
        {"restart_site": (NODE, DRAW)},
        (),
    ),
)
"""The faults of whole sites.  Only ``site_histories.py`` draws them."""
EXTRA_FAULTS = (*GROUP_FAULTS, *SITE_FAULTS)
