"""
The faults of a storm: how each is drawn, and the event that shows it has happened.

If a planned fault does not happen by itself, operations that are certain to cause it
are added at the end of the run.  If it has still not happened, the run is an error.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType

Op = tuple[object, ...]
Ops = Mapping[str, tuple[Sequence[object], ...]]
"""Names of operations, and the values that each argument is drawn from; simplest
first."""

NODE = range(5)
KEY = range(3)
DRAW = range(1000)
RECRUITS_MAX = 2
"""Nodes that operators add to those."""
YES_NO = (True, False)
MESSAGES = (
    *["Exchange"] * 5,  # Its delta relies on what the receiver has said before.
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
    *["Forwarded"] * 2,  # It answers both.
)
"""Kinds of messages during which a process can be killed."""
_WELL: tuple[Op, ...] = (("revive",), ("heal",), ("quiet",))
_MEMBERS: tuple[Op, ...] = (*_WELL, ("advance", 1100), ("regroup",))
_WRITES: tuple[Op, ...] = (("advance", 1600), ("everywhere", 0))


@dataclass(frozen=True, slots=True)
class Fault:
    """One kind of fault."""

    name: str
    says: str
    event: str
    """Event that the storm counts if the fault has really had an effect."""
    ops: Ops
    """Operations to draw from.  The first one causes the fault, the others belong to
    it."""
    provoke: tuple[Op, ...]
    """Operations that are certain to cause it."""
    lasts: bool = False
    """Whether it continues, and needs time to do harm."""
    at_end: bool = False
    """Whether it is done after everything else."""
    along: Mapping[str, Ops] = field(default_factory=dict)
    """Operations that need another fault, too: drawn only if that one is allowed."""


def _of_all(*op: object) -> tuple[Op, ...]:
    """Return an operation for each node, also for those that were recruited."""
    name, *arguments = op
    return tuple((name, node, *arguments) for node in range(len(NODE) + RECRUITS_MAX))


_ROWS = (
    Fault(
        "loss",
        "messages are lost",
        "lost",
        {"lose": ((5, 20, 50),), "quiet": ()},
        (*_MEMBERS, ("lose", 100), ("advance", 4000), ("quiet",)),
        lasts=True,
    ),
    Fault(
        "duplication",
        "messages arrive twice",
        "duplicated",
        {"double": ((10, 50),), "quiet": ()},
        (*_MEMBERS, ("double", 100), ("advance", 4000), ("quiet",)),
        lasts=True,
    ),
    Fault(
        "reordering",
        "messages overtake each other",
        "reordered",
        {"reorder": ((10, 50),), "quiet": ()},
        # Duplicates, because few links carry two messages at the same time by
        # themselves.
        (
            *_MEMBERS,
            ("double", 100),
            ("reorder", 50),
            *_WRITES,
            ("advance", 4000),
            ("quiet",),
        ),
        lasts=True,
    ),
    Fault(
        "delay",
        "messages are slow",
        "delayed",
        {"delay": ((20, 150),), "quiet": ()},
        (*_MEMBERS, ("delay", 2000), *_WRITES, ("advance", 5000), ("quiet",)),
        lasts=True,
    ),
    Fault(
        "garbage",
        "messages arrive with an invalid signature",
        "garbage",
        {"spoil": ((10, 50),), "quiet": ()},
        (*_MEMBERS, ("spoil", 100), ("advance", 4000), ("quiet",)),
        lasts=True,
    ),
    Fault(
        "one-way-cut",
        "a link fails in one direction",
        "lost by: one way",
        {"mute": (NODE, NODE), "heal": (), "whisper": (NODE, NODE)},
        (*_MEMBERS, ("mute", 0, 1), ("advance", 5000), ("heal",)),
        lasts=True,
    ),
    Fault(
        "partition",
        "the network is split into two parts",
        "lost by: partition",
        {
            "partition": (range(1, 31),),
            "heal": (),
            "hearsay": (NODE, NODE),
            "strand": (NODE,),
            "logout": (NODE, KEY),
            "latch": (NODE, KEY),
            "split": (NODE, DRAW),
            "halve": (NODE,),
            "recount": (NODE, KEY),
        },
        (*_MEMBERS, ("partition", 1), ("advance", 4000), ("heal",)),
        lasts=True,
        along={"restart": {"rift": (NODE, NODE), "refold": (NODE, KEY)}},
    ),
    Fault(
        "isolated-proxy",
        "a proxy reaches no other node",
        "lost by: isolated proxy",
        {
            "isolate": (NODE,),
            "heal": (),
            "handover": (NODE, NODE),
            "blind": (NODE, NODE),
            "leftover": (NODE, KEY),
            "straggle": (NODE, KEY),
        },
        (*_MEMBERS, ("advance", 5000), ("isolate", 0), ("advance", 4000), ("heal",)),
        lasts=True,
        along={"slow-disk": {"backlog": (NODE, NODE)}},
    ),
    Fault(
        "crash",
        "a process is killed, its disk is kept",
        "crashed",
        {"kill": (NODE,), "start": (NODE,)},
        (("revive",), ("kill", 0)),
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
        (("revive",), ("stop", 0)),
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
            "ambush": (NODE, NODE, MESSAGES),
            "recopy": (NODE, NODE),
            "shed": (NODE,),
            "funeral": (NODE, NODE, (False,)),
        },
        (("revive",), ("wipe", 0)),
        along={"old-backup": {"funeral": (NODE, NODE, YES_NO)}},
    ),
    Fault(
        "restart",
        "a process is killed and started again at once",
        "restarted",
        {
            "restart": (NODE,),
            "start": (NODE,),
            "trip": (NODE, NODE, MESSAGES),
            "churn": (KEY, (1, 3)),
        },
        (("revive",), ("restart", 0)),
    ),
    Fault(
        "old-backup",
        "a node is started from an old backup of its disk",
        "restored",
        {
            "rollback": (NODE,),
            "restore": (NODE,),
            "backup": (NODE,),
            "relapse": (NODE, NODE),
            "revert": (NODE, KEY),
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
            "untwin": (NODE,),
            "crowd": (NODE, NODE),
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
        {"rewind": (NODE, (1, 60, 7200)), "back": (NODE, (1, 60, 7200))},
        (
            *_WELL,
            *_WRITES,
            *_WRITES,
            ("advance", 1100),
            *_of_all("back", 60),
            *_WRITES,
            *_WRITES,
            ("advance", 1100),
        ),
    ),
    Fault(
        "pause",
        "a process is suspended, then gets all messages that came meanwhile",
        "stood still",
        {"pause": (NODE, (40, 300, 1100, 4000)), "freeze": (NODE, range(2))},
        (("revive",), ("pause", 0, 1500), ("advance", 1600)),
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
            "recruit": (NODE,),
            "enlist": (NODE, KEY),
            "relaunch": (NODE, KEY),
            "schism": (NODE, NODE),
            "succession": (NODE, NODE),
            "farewell": (NODE, NODE),
        },
        (*_MEMBERS, ("advance", 3000), ("view", 0, 1), ("advance", 1100)),
        along={"crash": {"feud": (NODE, NODE)}},
    ),
    Fault(
        "exile",
        "a removed member returns after the others have compacted deletes",
        "exiled",
        {
            "exile": (NODE, NODE),
            "relic": (NODE, NODE),
            "divorce": (NODE, NODE),
            "revenant": (NODE, NODE),
            "banish": (NODE, KEY),
            "mourn": (NODE, NODE),
        },
        (*_MEMBERS, ("advance", 3000), ("exile", 0, 0)),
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
        {"update": (NODE,), "downgrade": (NODE,), "overhaul": (NODE, NODE)},
        _of_all("update"),
        at_end=True,
        along={"lost-disk": {"reinstall": (NODE,)}},
    ),
    Fault(
        "broken-disk",
        "stored data is damaged silently",
        "disk damaged",
        {"rot": (NODE,)},
        (("rot", 0),),
        at_end=True,
    ),
)
FAULTS: Mapping[str, Fault] = MappingProxyType({row.name: row for row in _ROWS})
GAPS_MS = (0, 0, 5, 60, 400, 1500, 4000)
"""Between the splits of two machines."""
GROUP_FAULTS = (
    Fault(
        "split",
        "machines are started with more groups, together or one after the other",
        "split",
        {"divide": (NODE, (2, 4)), "roll": (NODE, (2, 4), GAPS_MS)},
        (),
    ),
    Fault(
        "move",
        "a member is moved to the end of the view",
        "moved",
        {
            "move": (NODE, NODE),
            "rotate": (NODE, KEY, (1, 2, 3)),
            "oust": (NODE, YES_NO),
        },
        (),
    ),
)
"""Only the histories of ``group_histories.py`` have these; they are never provoked."""
