"""
The kinds of faults: the operations that cause each, and the event that shows it.

A planned fault that has not happened by the end of a history is provoked.  If it has
still not happened, the history fails.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from random import Random
from types import MappingProxyType
from typing import NamedTuple

Op = tuple[object, ...]
"""The name of an operation, and its arguments."""

CLIENT = range(3)
NODE = range(5)
KEY = range(3)
DRAW = range(1000)
NEW_NODES_MAX = 2
"""The most nodes that operators add to the initial ones."""
YES_NO = (True, False)
MESSAGES = (
    # Draw Exchange often: its delta relies on what the receiver said before.
    *["Exchange"] * 5,
    "ExchangeAnswer",
    "HelloAnswer",
    "Pull",
    "PullAnswer",
    "NextPart",
    "PartAnswer",
    "Push",
    "SpeculativePush",
    "PushAnswer",
    "Forward",
    "ForwardGets",
    *["Forwarded"] * 2,  # Forwarded answers both Forward and ForwardGets.
)
"""Kinds of messages during which a process can be killed."""
_WELL: tuple[Op, ...] = (("repair_nodes",), ("heal",), ("end_noise",))
_MEMBERS: tuple[Op, ...] = (*_WELL, ("advance", 1100), ("readd_removed",))
_WRITES: tuple[Op, ...] = (("advance", 1600), ("write_at_all_nodes", 0))


class Form(NamedTuple):
    """An operation, and how it is drawn."""

    name: str
    arguments: tuple[Sequence[object], ...]
    """The values from which each argument is drawn, simplest first."""
    weight: int
    needs: tuple[str, ...]
    """The kinds of faults that a history must allow for it."""

    def draw(self, rng: Random) -> Op:
        return self.name, *map(rng.choice, self.arguments)


def form(
    name: str, *arguments: Sequence[object], weight: int = 1, needs: str = ""
) -> Form:
    """Return a ``Form``; spaces separate its ``needs``."""
    return Form(name, arguments, weight, tuple(needs.split()))


@dataclass(frozen=True, slots=True)
class Fault:
    """One kind of fault.  Its scenarios are in the modes that they test."""

    name: str
    says: str
    event: str
    """The counter that shows that the fault has had an effect."""
    forms: tuple[Form, ...] = ()
    """Its operations; the first one causes the fault."""
    provoke: tuple[Op, ...] = ()
    """Operations that are certain to cause it."""
    is_lasting: bool = False
    """Whether the fault persists, so that time must pass for it to do harm."""
    at_end: bool = False
    """Whether it may take effect only at the end of a history."""
    weight: int = 1
    """Its weight when a short history draws its faults."""
    is_destructive: bool = False
    """Whether only destructive histories have it."""


def _of_all(*op: object) -> tuple[Op, ...]:
    """Return an operation for each node, also for those that are added later."""
    name, *arguments = op
    return tuple((name, node, *arguments) for node in range(len(NODE) + NEW_NODES_MAX))


_END_NOISE, _HEAL, _START = form("end_noise"), form("heal"), form("start", NODE)
_ROWS = (
    Fault(
        "loss",
        "messages are lost",
        "lost",
        (form("lose", (5, 20, 50)), _END_NOISE),
        (*_MEMBERS, ("lose", 100), ("advance", 4000), ("end_noise",)),
        is_lasting=True,
    ),
    Fault(
        "duplication",
        "messages arrive twice",
        "duplicated",
        (form("duplicate", (10, 50)), _END_NOISE),
        (*_MEMBERS, ("duplicate", 100), ("advance", 4000), ("end_noise",)),
        is_lasting=True,
    ),
    Fault(
        "reordering",
        "messages overtake each other",
        "reordered",
        (form("reorder", (10, 50)), _END_NOISE),
        # Add duplicates, or few connections would carry two messages at once.
        (
            *_MEMBERS,
            ("duplicate", 100),
            ("reorder", 50),
            *_WRITES,
            ("advance", 4000),
            ("end_noise",),
        ),
        is_lasting=True,
    ),
    Fault(
        "delay",
        "messages are slow",
        "delayed",
        (form("delay", (20, 150)), _END_NOISE),
        (*_MEMBERS, ("delay", 2000), *_WRITES, ("advance", 5000), ("end_noise",)),
        is_lasting=True,
    ),
    Fault(
        "garbage",
        "messages arrive with an invalid signature",
        "garbage",
        (form("corrupt_messages", (10, 50)), _END_NOISE),
        (*_MEMBERS, ("corrupt_messages", 100), ("advance", 4000), ("end_noise",)),
        is_lasting=True,
    ),
    Fault(
        "one-way-cut",
        "a link fails in one direction",
        "lost by: one way",
        (form("cut_one_way", NODE, NODE), _HEAL),
        (*_MEMBERS, ("cut_one_way", 0, 1), ("advance", 5000), ("heal",)),
        is_lasting=True,
    ),
    Fault(
        "partition",
        "the network is split into two parts",
        "lost by: partition",
        (form("partition", range(1, 31)), _HEAL),
        (*_MEMBERS, ("partition", 1), ("advance", 4000), ("heal",)),
        is_lasting=True,
        weight=4,
    ),
    Fault(
        "isolated-proxy",
        "a proxy reaches no other node",
        "lost by: isolated proxy",
        (form("isolate", NODE), _HEAL),
        (*_MEMBERS, ("advance", 5000), ("isolate", 0), ("advance", 4000), ("heal",)),
        is_lasting=True,
    ),
    Fault(
        "crash",
        "a process is killed, its disk is kept",
        "crashed",
        (form("kill", NODE), _START),
        (("repair_nodes",), ("kill", 0)),
        weight=2,
    ),
    Fault(
        "stop",
        "a process, often the primary, is stopped in order",
        "stopped",
        (form("stop", NODE, (False, True)), _START),
        (("repair_nodes",), ("stop", 0)),
        weight=4,
    ),
    Fault(
        "lost-disk",
        "a process is killed, its disk is lost",
        "disk lost",
        (
            form("wipe", NODE),
            _START,
            form("replace", NODE),
            form("replace_at_message", NODE, NODE, MESSAGES),
            form("close_snapshots", NODE),
        ),
        (*_MEMBERS, ("advance", 3000), *_of_all("wipe")),
    ),
    Fault(
        "restart",
        "a process is killed and started again at once",
        "restarted",
        (
            form("restart", NODE),
            _START,
            form("restart_at_message", NODE, NODE, MESSAGES),
        ),
        (("repair_nodes",), ("restart", 0)),
        weight=2,
    ),
    Fault(
        "old-backup",
        "a node is started from an old backup of its disk",
        "restored",
        (form("rollback", NODE), form("restore", NODE), form("backup", NODE)),
        (
            *_WELL,
            *_of_all("backup"),
            *_WRITES,
            ("advance", 1100),
            ("restore", 0),
        ),
        is_destructive=True,
    ),
    Fault(
        "twins",
        "two processes run under one name",
        "two under one name",
        (form("twin", NODE, YES_NO), form("stop_twin", NODE)),
        (*_WELL, ("twin", 0, False)),
        is_destructive=True,
    ),
    Fault(
        "skew",
        "wall clocks are wrong by up to two hours",
        "written with a wrong clock",
        (form("skew", NODE, (0, -7200, -1, 1, 3600)),),
        (*_WELL, *_of_all("skew", 3600), *_WRITES, ("advance", 1100)),
    ),
    Fault(
        "clock-back",
        "wall clocks step back",
        "written before the last write",
        (
            form("rewind", NODE, (1, 60, 7200)),
            form("step_clock_back", NODE, (1, 60, 7200)),
        ),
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
        (form("pause", NODE, (40, 300, 700, 1100, 2000, 4000)),),
        (("repair_nodes",), ("pause", 0, 1500), ("advance", 1600)),
        is_lasting=True,
    ),
    Fault(
        "busy",
        "many clients run slow scripts, which hold their node",
        "held by work",
        (form("busy", (6, 12, 30), (20, 100, 200), DRAW),),
        (*_MEMBERS, ("advance", 3000), ("busy", 6, 100, 0)),
    ),
    Fault(
        "full-disk",
        "commits fail because the disk is full",
        "commits refused",
        (form("fill", NODE), form("short", NODE), form("full", NODE, YES_NO)),
        (*_WELL, *_of_all("full", True), *_WRITES, ("advance", 1100)),
    ),
    Fault(
        "slow-disk",
        "commits are slow, or stall for many seconds",
        "commits slow",
        (form("slow", NODE, (40, 200, 900)), form("stall", NODE, (3000, 8000, 25_000))),
        (*_WELL, *_of_all("slow", 900), *(_WRITES * 3), ("advance", 1100)),
        is_lasting=True,
    ),
    Fault(
        "views",
        "members are removed and return, new ones are added",
        "view changed",
        (
            form("view", NODE, NODE),
            form("join", NODE, NODE),
            form("add_new_node", NODE),
            form("readd_on_both_sides", NODE, NODE),
        ),
        (*_MEMBERS, ("advance", 3000), ("view", 0, 1), ("advance", 1100)),
        weight=3,
    ),
    Fault(
        "exile",
        "a removed member returns after the others have compacted deletes",
        "exiled",
        (form("return_after_compaction", NODE, NODE),),
        (*_MEMBERS, ("advance", 3000), ("return_after_compaction", 0, 0)),
        is_destructive=True,
    ),
    Fault(
        "k-change",
        "a node is started with another K",
        "K changed",
        (form("k", NODE, (1, 2, 3)),),
        (*_WELL, ("k", 0, 1), ("advance", 2000), ("k", 0, 2)),
    ),
    Fault(
        "updates",
        "nodes of the last release are updated, one after the other, and put back",
        "updated",
        (
            form("update", NODE),
            form("downgrade", NODE),
            form("reinstall", NODE, needs="lost-disk"),
        ),
        _of_all("update"),
        at_end=True,
    ),
    Fault(
        "broken-disk",
        "stored data is damaged silently",
        "disk damaged",
        (form("corrupt_disk", NODE),),
        (("corrupt_disk", 0),),
        at_end=True,
    ),
)
FAULTS: Mapping[str, Fault] = MappingProxyType({row.name: row for row in _ROWS})
MODE_FAULTS = (
    Fault("ambush", "a fault strikes at a commit or message", "ambush"),
    Fault("late", "a jam holds a request back for long", "delivered late"),
    Fault("split", "machines are started with more groups", "split"),
    Fault("move", "a member is moved to the end of the view", "moved"),
    Fault("power-cut", "a node loses its unsynced writes", "power cut"),
    Fault("slow-dns", "a name leads to a node's old address", "lost by: old address"),
    Fault("site-cut", "a site reaches no other site", "lost by: site cut"),
    Fault("site-nat", "a site dials out, but cannot be dialled", "lost by: NAT"),
    Fault("site-restart", "the nodes of a site restart in order", "site restarted"),
    Fault("line-cut", "a shop cannot reach head office", "line cut"),
    Fault("lost-answer", "a call of a link arrives late, unanswered", "answer lost"),
    Fault("restored-end", "a shop or head office is restored", "end restored"),
    Fault("new-setup", "head office changes a shop's setup", "setup changed"),
    Fault("choice", "an operator resumes a held rule", "hold resumed"),
)
"""The faults that only some histories have; they are counted, and never provoked."""
