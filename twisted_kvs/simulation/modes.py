"""
The features that a history can have, each as a row of workloads, faults and checkers.

Modes compose: a history takes the operations of all its modes, in one random order.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from types import MappingProxyType
from typing import TypeAlias

from .fault_kinds import (
    CLIENT,
    DRAW,
    KEY,
    NODE,
    YES_NO,
    Form,
    Op,
    form,
)

Block: TypeAlias = list[Op]
"""Operations that stay together when a history is shuffled."""
Forms: TypeAlias = Mapping[str, Form]
"""By name, the operations that a history may have."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Mode:
    """One feature of the store, and how a history tests it."""

    name: str
    """The name of the mode, which is also its flag in ``kvs simulate``."""
    percent: int
    """The percentage of histories that draw this mode, if no flag names one."""
    workloads: tuple[Form, ...]
    counts: range
    """How many of the workloads a short history has."""
    checkers: tuple[str, ...]
    """The checkers that must get cases from this mode."""
    opening: tuple[Form, ...] = ()
    """The first operations of a short history, before any fault."""
    scenarios: tuple[Form, ...] = ()
    """Each is drawn with the operations of the first kind of fault that it needs."""
    causes: tuple[Form, ...] = ()
    """
    Operations that are drawn like scenarios, but a short history uses one of them to
    cause the fault.
    """
    aftermath: tuple[Form, ...] = ()
    """In a short history, these follow each fault that ``causes`` did not cause."""
    commands: tuple[Form, ...] = ()
    """Cheap operations; while partitions shift, one key gets many of them."""
    kinds: Sequence[int] = (4,)
    """How many kinds of faults a short history has: the minimum over its modes."""
    own_faults: Callable[[Random, Forms], Iterable[Block]] = lambda rng, forms: ()
    """Draws the faults that exist only in this mode."""


def drawn(rng: Random, forms: Iterable[Form], count: int) -> list[Op]:
    """Draw ``count`` operations by the weights of their forms."""
    choices = list(forms)
    weights = [one.weight for one in choices]
    return [one.draw(rng) for one in rng.choices(choices, weights, k=count)]


def _absences(name: str, weight: int = 1) -> tuple[Form, ...]:
    away = partial(form, name, NODE, DRAW, weight=weight)
    return away((False,), needs="partition"), away((True,), needs="partition restart")


_RACE = form("race", DRAW, KEY, (False, True))
_SCRIPT = form("script", DRAW, (False, True))
_PUBLISH = form("publish", DRAW)
_LISTEN = form("listen", DRAW)
_COMPARE_AND_SET = form("race_compare_and_set", CLIENT, KEY)
_BATCH = form("batch", CLIENT, NODE, KEY)
_ONE_TURN = form("write_in_one_turn", CLIENT, NODE, DRAW)
_PADDED = partial(form, "put_padded", NODE, KEY, (1, 1, 5, 3600), (400, 400, 10_000))
QUIET_PERIOD = form("suspend_faults"), _RACE, _COMPARE_AND_SET
"""In a long history: wait until no fault excuses anything, then let clients race."""

PLAIN = Mode(
    name="plain",
    percent=55,
    opening=(_BATCH,),
    workloads=(
        form("put", CLIENT, NODE, KEY),
        form("put_with_ttl", CLIENT, NODE, KEY, (1, 5, 3600)),
        _PADDED(),
        form("get", CLIENT, NODE, KEY),
        form("list", CLIENT, NODE, KEY),
        form("get_with_max_staleness", CLIENT, NODE, KEY),
        _BATCH,
        form("import_siblings", CLIENT, NODE, KEY),
        form("compare_and_set", CLIENT, NODE, KEY),
        _COMPARE_AND_SET,
        form("condition_after_put", NODE, KEY),
        form("concurrent_requests", CLIENT, NODE, KEY),
        form("write_at_same_time", CLIENT, NODE, KEY),
        form("read_in_one_turn", CLIENT, NODE, KEY),
        _ONE_TURN,
        form("read_own_write", CLIENT, NODE, KEY),
        form("reconnect_and_read", NODE, KEY),
        _RACE,
        _SCRIPT,
        form("overlap_steps", DRAW),
        _PUBLISH,
        _LISTEN,
        form("cache", CLIENT, NODE, NODE, KEY),
        form("renew", KEY),
        form("delete", CLIENT, NODE, KEY),
        form("delete_and_compact", CLIENT, KEY),
        form("repeat", CLIENT, NODE),
        form("forget", CLIENT),
        form("watch", CLIENT, NODE, YES_NO),
        form("follow_feed", NODE, NODE, KEY),
        form("advance", (1, 3, 10, 50, 200, 700, 2500, 5000)),
    ),
    counts=range(4, 10),
    commands=(
        form("put", CLIENT, NODE, KEY, weight=3),
        _PADDED(weight=4),
        form("delete", CLIENT, NODE, KEY, weight=2),
        form("get", CLIENT, NODE, KEY, weight=2),
        form("list", CLIENT, NODE, KEY),
        form("forget", CLIENT, weight=2),
    ),
    kinds=(1, 2, 3, 3, 3),
    scenarios=(
        form("isolate_proxies", NODE, needs="partition"),
        form(
            "delete_across_cut",
            NODE,
            KEY,
            ("DEL", "DEL", "HTTP"),
            (0, 0, 100, 1000, 5000),
            needs="partition",
        ),
        form("replace_first_try", NODE, KEY, DRAW, needs="partition"),
        form("drop_writes_at_proxy", NODE, NODE, needs="isolated-proxy"),
        form("restart_primary", DRAW, (False, False, True), needs="stop"),
        form("remove_primary", NODE, DRAW, needs="stop views"),
        form(
            "remove_replicas", DRAW, YES_NO, YES_NO, needs="crash slow-disk stop views"
        ),
        form("move_primary", NODE, DRAW, needs="stop views"),
        form("restart_slow_primary", DRAW, needs="slow-disk stop"),
        form(
            "stop_at_full_disks",
            DRAW,
            (0, 200, 3000, 30_000),
            YES_NO,
            (False, False, True),
            needs="full-disk stop",
        ),
        form(
            "stop_at_stalled_disks",
            DRAW,
            (500, 3000, 12_000, 30_000),
            YES_NO,
            (False, False, True),
            needs="slow-disk stop",
        ),
        form(
            "restart_at_new_address",
            NODE,
            (1000, 6000, 12000),
            needs="stop one-way-cut",
        ),
        form("copy_without_snapshots", NODE, NODE, needs="lost-disk"),
        form("lose_only_copy", NODE, NODE, (False,), needs="lost-disk destructive"),
        form("lose_only_copy", NODE, NODE, (True,), needs="old-backup lost-disk"),
        form("restore_deleted_key", NODE, NODE, needs="old-backup"),
        form("pull_from_twins", NODE, NODE, needs="twins"),
        form("join_by_seeds", NODE, KEY, needs="views"),
        form("rejoin_with_empty_disk", NODE, KEY, needs="views"),
        form("return_empty_founder", NODE, KEY, needs="views lost-disk"),
        form("remove_all_replicas", NODE, NODE, needs="views"),
        form("give_up_on_both_sides", NODE, NODE, needs="exile"),
        form("return_deleted_write", NODE, NODE, needs="exile"),
        form("update_all_but_one", NODE, NODE, needs="updates"),
        *_absences("stay_away"),
    ),
    checkers=("sessions", "conditions", "order", "renewals", "feed", "messages"),
)

_CHANGE_AT_ALL = form("change_crdts_at_all", DRAW, weight=2)
FIELD_TTLS = form("use_field_ttls", DRAW)
RACE_FIELD_TTLS = form("race_field_ttls", NODE, DRAW, needs="partition")
_IDS_APART = partial(form, "take_ids_apart", NODE, DRAW, weight=4)
MERGING = Mode(
    name="merging",
    percent=45,
    opening=(_CHANGE_AT_ALL,),
    workloads=(
        form("change_crdt", NODE, DRAW),
        _CHANGE_AT_ALL,
        form("move_crdt_session", NODE, NODE, DRAW),
        form("overwrite_crdt", NODE, KEY),
        form("list_crdts", NODE, DRAW),
        form("take_ids", DRAW),
        form("count_distinct", DRAW),
        form("advance", (1, 3, 50, 700, 2500)),
    ),
    counts=range(4, 10),
    commands=(
        form("change_crdt", NODE, DRAW, weight=12),
        form("count_distinct", DRAW),
        form("overwrite_crdt", NODE, KEY),
    ),
    kinds=(1, 2, 3, 3, 4, 4),
    scenarios=(
        form("change_on_both_sides", NODE, DRAW, needs="partition", weight=5),
        form("race_ttls", NODE, DRAW, needs="partition", weight=5),
        form("empty_from_both_sides", NODE, needs="partition", weight=5),
        form("grow_on_both_sides", NODE, DRAW, needs="partition", weight=5),
        form("change_before_pages_arrive", NODE, DRAW, needs="partition", weight=5),
        form("delete_beside_eviction", NODE, DRAW, needs="partition", weight=5),
        form("delete_while_folding", NODE, needs="partition restart", weight=2),
        form("fold_in_partition", NODE, KEY, needs="partition restart", weight=5),
        form("restart_and_count", KEY, (1, 3), needs="restart", weight=5),
        form("change_in_old_backup", NODE, KEY, needs="old-backup", weight=5),
        form("change_at_removed_member", NODE, KEY, needs="exile", weight=5),
        *_absences("stay_away_merging", weight=4),
        _IDS_APART((False,), needs="partition"),
        _IDS_APART((True,), needs="lost-disk partition"),
    ),
    checkers=("merging", "ids"),
)

_WORK, _PAUSE = form("work_queue", DRAW), form("advance", (3, 50, 300, 700, 2500))
_AFTER_PRIMARY = (0, 0, 1, 2, 3)
QUEUES = Mode(
    name="queues",
    percent=35,
    # The first pops are confirmed before any fault, and a client waits through it.
    opening=(
        _WORK,
        form("work_off", DRAW),
        form("line_up", DRAW),
        form("advance", (1200,)),
    ),
    workloads=(
        _WORK,
        form("produce", NODE, DRAW, weight=4),
        form("line_up", DRAW),
        form("clear_queue", NODE, range(4), weight=3),
        form("cancel_job", NODE, NODE, weight=2),
        form("read_then_trim", NODE, DRAW, weight=4),
        form("edit_list", NODE, DRAW, weight=2),
        form("work_stream", NODE, DRAW, weight=4),
        _PAUSE,
    ),
    counts=range(1, 4),
    commands=(
        form("produce", NODE, DRAW, weight=3),
        form("clear_queue", NODE, range(4)),
    ),
    kinds=(0, 1, 1, 1, 1, 2, 2, 3),
    scenarios=(
        *_absences("stay_away_at_work", weight=3),
        form("trim_after_heal", NODE, DRAW, needs="partition", weight=10),
        form("trim_in_partition", NODE, DRAW, needs="partition", weight=6),
        form("crash_before_answer", NODE, DRAW, needs="one-way-cut crash", weight=8),
        form("work_stream_apart", NODE, DRAW, needs="partition", weight=12),
        form("cut_off_worker", NODE, DRAW, needs="partition", weight=20),
    ),
    causes=(
        form(
            "restart_at_work", _AFTER_PRIMARY, DRAW, (False, False, True), needs="stop"
        ),
        form("remove_at_work", _AFTER_PRIMARY, NODE, DRAW, needs="views"),
        form("restore_at_work", NODE, DRAW, needs="old-backup"),
        form("shift_clock", NODE, (1, 3600), needs="skew"),
        form("shift_clock", NODE, (-1, -60, -7200), needs="clock-back"),
        form("push_behind_clock", DRAW, needs="clock-back stop", weight=2),
        form("push_behind_clock", DRAW, needs="skew stop"),
        form("hold_primary", (20, 200), needs="busy"),
    ),
    aftermath=(form("advance", (0, 0, 700, 4000)), _WORK, _PAUSE),
    checkers=("queues",),
)

_FILL = form("fill_cache", NODE, DRAW, weight=4)
EVICTIONS = Mode(
    name="evictions",
    percent=25,
    opening=(_FILL,),
    workloads=(
        _FILL,
        form("evict", NODE, KEY, weight=5),
        form("evict_crdts", NODE, weight=3),
        form("evict_in_partition", NODE, KEY, YES_NO, needs="partition"),
        form("evict_all", NODE),
        form("evict_siblings", NODE, KEY, needs="partition"),
        form("evict_beside_slow_clock", NODE, KEY, needs="partition skew"),
    ),
    counts=range(2, 7),
    commands=(form("evict_all", NODE, weight=3),),
    checkers=("eviction",),
)


def _site_faults(rng: Random, forms: Forms) -> Iterable[Block]:
    if "partition" in forms and rng.random() < 0.35:
        yield [form("cut_site", NODE, (0, 200, 4000)).draw(rng)]
    if "partition" in forms and rng.random() < 0.2:
        yield [form("cut_site", NODE, (0, 4000, 9000), (True,)).draw(rng)]
    if "stop" in forms and rng.random() < 0.15:
        yield [form("restart_site", NODE, DRAW).draw(rng)]


SITES = Mode(
    name="sites",
    percent=25,
    workloads=(_RACE, _RACE, _SCRIPT, _PUBLISH, _LISTEN, _COMPARE_AND_SET),
    counts=range(1, 2),
    own_faults=_site_faults,
    checkers=("sites",),
)

LEADS_TO: Mapping[str, tuple[str, ...]] = {
    "commit": ("write_in_one_turn", "import_siblings", "change_crdts_at_all", "batch"),
    "parts": ("copy_without_snapshots", "replace"),
    "stage": ("copy_without_snapshots", "replace"),
    "fence": (
        "restore_deleted_key",
        "return_after_compaction",
        "change_in_old_backup",
        "return_deleted_write",
    ),
    "seal": ("delete_and_compact", "restore_deleted_key"),
    "grave": ("delete_and_compact", "restore_deleted_key"),
    "retired": ("restart_and_count", "fold_in_partition"),
    "cut": ("lose_only_copy", "return_deleted_write", "give_up_on_both_sides"),
    "return": ("return_deleted_write", "give_up_on_both_sides"),
    "proxy": ("drop_writes_at_proxy",),
    "demoted": ("rotate", "drop_writes_at_proxy", "isolate_proxies"),
    "removed": (
        "return_after_compaction",
        "change_at_removed_member",
        "readd_on_both_sides",
    ),
}
"""For each state in which a split is risky, the operations that often lead to it."""
_GAPS_MS = (0, 0, 5, 60, 400, 1500, 4000)
"""The time between the restarts of two machines in a split."""
_ROTATE = form("rotate", NODE, KEY, (1, 2, 3), weight=4)


def _group_faults(rng: Random, forms: Forms) -> Iterable[Block]:
    moves = [form("move", NODE, NODE, weight=6), _ROTATE]
    if "partition" in forms and "view" in forms:
        moves.append(form("remove_and_move", NODE, YES_NO))
    yield from ([op] for op in drawn(rng, moves, rng.choice((0, 1, 1, 2))))
    forms = {**forms, _ROTATE.name: _ROTATE}
    for groups in rng.choice(((2,), (2,), (4,), (2, 4))):
        moment, gap_ms = rng.choice(list(LEADS_TO)), rng.choice(_GAPS_MS)
        causes = [forms[name] for name in LEADS_TO[moment] if name in forms]
        if causes and rng.random() < 0.4:
            at_state = "split_at_state", moment, groups, gap_ms
            yield [at_state, rng.choice(causes).draw(rng)]
        elif rng.random() < 0.6:
            yield [("split_all", rng.choice(NODE), groups, gap_ms)]
        else:
            yield [("split_one", rng.choice(NODE), groups)]


GROUPS = Mode(
    name="groups",
    percent=20,
    workloads=(form("use_any_group", CLIENT, NODE, DRAW, weight=2), _BATCH, _ONE_TURN),
    counts=range(1, 5),
    own_faults=_group_faults,
    checkers=("groups",),
)

_USE_MAJORITY = form("use_majority_keys", DRAW)
MAJORITY = Mode(
    name="majority",
    percent=0,  # ``drawing.draw`` adds it to some histories of other modes.
    opening=(_USE_MAJORITY,),
    workloads=(
        form("advance", (700, 2500, 5000)),
        form("move_majority", DRAW, needs="partition restart", weight=2),
        form("leave_with_other_writes", KEY, (False,), needs="partition"),
        form("leave_with_other_writes", KEY, (True,), needs="partition crash"),
    ),
    counts=range(1, 3),
    checkers=("majority",),
)


EARLY = Mode(
    name="early",
    percent=0,  # As for ``MAJORITY``.
    workloads=(
        form("witness", DRAW, weight=4),
        form("cut_power", _AFTER_PRIMARY, DRAW, needs="crash", weight=3),
        form("overlap_steps", DRAW, weight=4),
    ),
    counts=range(3),
    checkers=("early answers",),
)

LINKS = Mode(
    name="links",
    percent=0,  # ``link_drawing.py`` joins the plans of several clusters.
    workloads=(),
    counts=range(1),
    checkers=("mirrors", "link queues", "link status", "setups", "lines"),
)

_ALL = PLAIN, MERGING, QUEUES, EVICTIONS, SITES, GROUPS, MAJORITY, EARLY, LINKS
MODES: Mapping[str, Mode] = MappingProxyType({mode.name: mode for mode in _ALL})
_VALUES = PLAIN, MERGING, QUEUES


def draw_modes(rng: Random, given: Collection[str]) -> tuple[Mode, ...]:
    """
    Return the modes of a history: the given ones, or without any, a random choice.

    Every history has plain values, CRDTs or queues; if none is given, these are drawn.
    """
    chosen = [MODES[name] for name in given]
    if not any(mode in chosen for mode in _VALUES):
        choices = _VALUES if given else [one for one in MODES.values() if one.percent]
        chosen += [mode for mode in choices if rng.randrange(100) < mode.percent]
    if not any(mode in chosen for mode in _VALUES):
        chosen.append(PLAIN)
    return tuple(mode for mode in MODES.values() if mode in chosen)
