"""
Short histories in which machines split into groups (G8), and replicas move (R16).

Each is a history of plain values or of CRDTs with a few faults.  Splits and moves are
put between its operations.  A fault that has no effect by itself is not provoked.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from random import Random

from .draw_order import in_draw_order
from .fault_kinds import DRAW, FAULTS, GAPS_MS, GROUP_FAULTS, NODE, Op, Ops
from .histories import (
    CLIENT,
    CLIENTS,
    Plan,
    draw_faults,
    draw_merging,
    operations_of,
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
    "seal": (
        "delete_and_compact",
        "send_only_vectors",
        "hear_of_missing_write",
        "seal_without_loser",
    ),
    "grave": ("delete_and_compact", "restore_deleted_key", "restart_in_partition"),
    "retired": ("restart_and_count", "fold_in_partition"),
    "cut": ("lose_only_copy", "return_deleted_write", "give_up_on_both_sides"),
    "return": ("return_deleted_write", "give_up_on_both_sides"),
    "proxy": (
        "write_at_isolated_proxy",
        "drop_writes_at_proxy",
        "renew_compacted_value",
        "count_at_isolated_proxy",
    ),
    "demoted": ("rotate", "drop_writes_at_proxy", "isolate_proxies"),
    "removed": (
        "return_after_compaction",
        "change_at_removed_member",
        "readd_on_both_sides",
    ),
}
"""For each state in which resharding a machine is risky (``group_splits.MOMENTS``), the
simulator operations that often bring it about."""
_SPLITS, _MOVES = (fault.ops for fault in GROUP_FAULTS)
_STRAY: Ops = {"use_any_group": (CLIENT, NODE, DRAW)}


def draw_groups(
    seed: int, allowed: Collection[str] = tuple(FAULTS), *, merging: bool = False
) -> Plan:
    """
    Return the plan of a random simulation run in which the cluster is split into more
    groups (shards), and members are moved in the view so that the replicas change.

    :param merging: whether the run uses CRDTs; else three of five runs do.
    """
    rng = Random(f"groups {seed}")
    merges = merging or rng.random() < 0.6
    plan = draw_merging(seed, allowed) if merges else draw_plain(seed, allowed)
    able = {**CLIENTS, **_STRAY, **_SPLITS, **_MOVES}
    able |= operations_of(sorted(allowed), allowed)

    def drawn(name: str) -> Op:
        return name, *map(rng.choice, able[name])

    # The operations of each inner list stay together.
    runs = [[op] for op in plan.history]
    extra = rng.choices(
        ("use_any_group", "batch", "write_in_one_turn"), (4, 2, 1), k=rng.randint(1, 4)
    )
    extra += rng.choices(list(_MOVES), (6, 4, 1), k=rng.choice((0, 1, 1, 2)))
    for name in extra:
        if name != "remove_and_move" or {"partition", "views"} <= set(allowed):
            runs.insert(rng.randint(0, len(runs)), [drawn(name)])
    place = 1
    for groups in rng.choice(((2,), (2,), (4,), (2, 4))):
        moment = rng.choice(list(LEADS_TO))
        causes = [name for name in LEADS_TO[moment] if name in able]
        if causes and rng.random() < 0.4:
            at_state = "split_at_state", moment, groups, rng.choice(GAPS_MS)
            split = [at_state, drawn(rng.choice(causes))]
        elif rng.random() < 0.6:
            split = [("split_all", rng.choice(NODE), groups, rng.choice(GAPS_MS))]
        else:
            split = [("split_one", rng.choice(NODE), groups)]
        place = rng.randint(place, len(runs))
        runs.insert(place, split)
    return replace(plan, history=tuple(op for ops in runs for op in ops))


def draw_plain(seed: int, allowed: Collection[str]) -> Plan:
    """
    Return the plan of a short random simulation run with plain values (no CRDTs) and up
    to three kinds of faults.
    """
    rng = Random(seed)
    nodes = rng.choice((2, 3, 3, 3, 4, 4))
    k = rng.choice((1, 2, 2, 3))
    faults = draw_faults(rng, sorted(allowed), k=k, spare=nodes - k)
    faults = tuple(rng.sample(faults, min(len(faults), 3)))
    able = operations_of(faults, allowed)
    # The first operation of a fault causes it.
    chosen = [next(iter(FAULTS[fault].ops)) for fault in faults]
    chosen += rng.choices(in_draw_order(able), k=rng.randint(0, 2)) if able else ()
    chosen += rng.choices(in_draw_order(CLIENTS), k=rng.randint(4, 9))
    rng.shuffle(chosen)
    able |= CLIENTS
    return Plan(
        seed=seed,
        nodes=nodes,
        k=k,
        keys=rng.choice((1, 2, 3)),
        settings=rng.choice((*["brisk", "small limits"] * 4, "spread")),
        older="updates" in faults,
        faults=(),
        history=tuple((n, *map(rng.choice, able[n])) for n in ("batch", *chosen)),
    )
