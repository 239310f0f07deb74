"""
Short simulator histories with producers and consumers of job queues, and up to three
kinds of faults.

A fault that has no effect by itself is not provoked.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from random import Random

from .fault_kinds import DRAW, FAULTS, GROUP_FAULTS, NODE, Op, Ops
from .histories import Plan, is_of
from .site_histories import at_sites

_CLIENTS: Ops = {
    "work_queue": (DRAW,),
    "produce": (NODE, DRAW),
    "line_up": (DRAW,),
    "clear_queue": (NODE, range(4)),
    "advance": ((3, 50, 300, 700, 2500),),
}
_AFTER_PRIMARY = (0, 0, 1, 2, 3)
_OWN: Mapping[str, Ops] = {
    "stop": {"restart_at_work": (_AFTER_PRIMARY, DRAW, (False, False, True))},
    "views": {"remove_at_work": (_AFTER_PRIMARY, NODE, DRAW)},
    "old-backup": {"restore_at_work": (NODE, DRAW)},
    "skew": {"shift_clock": (NODE, (1, 3600))},
    "clock-back": {"shift_clock": (NODE, (-1, -60, -7200))},
    "busy": {"hold_primary": ((20, 200),)},
    "full-disk": {"full": (NODE, (True, True, False))},
}
"""By kind of fault, the operations that cause it in a history of job queues, in place
of the usual operations, which use HTTP clients."""
_NEED_ORACLE = {"rollback", "skew", "rewind", "step_clock_back", "fill", "full"}
_LEFT_OUT = {"broken-disk", "exile", "updates"}
"""The kinds of faults that histories of job queues leave out: they consist of scenarios
with plain values, or allow no Redis lists."""
_WEIGHTS = {"stop": 6, "views": 5, "partition": 4, "crash": 2, "restart": 2}


def draw_queues(
    seed: int,
    allowed: Collection[str] = tuple(FAULTS),
    *,
    groups: bool = False,
    sites: bool = False,
) -> Plan:
    """
    Return the plan that a seed gives for a run with job queues.

    :param groups: whether machines split into groups, and replicas move.
    :param sites: whether the nodes are at distant sites.
    """
    rng = Random(f"queues {seed}")

    def drawn(ops: Ops, name: str) -> Op:
        return name, *map(rng.choice, ops[name])

    # The operations of each inner list stay together.
    names = rng.choices(list(_CLIENTS), (1, 4, 1, 3, 2), k=rng.randint(1, 2))
    runs = [[drawn(_CLIENTS, name)] for name in names]
    faults = sorted(set(allowed) - _LEFT_OUT)
    for _ in range(rng.choice((0, 0, 1, 1, 1, 1, 1, 2, 2, 3)) if faults else 0):
        [fault] = rng.choices(faults, [_WEIGHTS.get(name, 1) for name in faults])
        ops = _operations(fault)
        run = [drawn(ops, next(iter(ops)))]
        if not str(run[0][0]).endswith("at_work"):
            pause = "advance", rng.choice((0, 0, 700, 4000))
            run += pause, drawn(_CLIENTS, "work_queue"), drawn(_CLIENTS, "advance")
        runs.append(run)
        if rng.random() < 0.4:
            runs.append([drawn(ops, rng.choice(list(ops)))])
    if groups:
        splits, moves = (fault.ops for fault in GROUP_FAULTS)
        runs.append([drawn(splits, rng.choice(list(splits)))])
        runs += [[drawn(moves, "move")]] * rng.randrange(2)
    rng.shuffle(runs)
    if rng.random() < 0.6 or groups or sites:
        # The first pops are confirmed before any fault, and a client waits through it.
        runs.insert(0, [drawn(_CLIENTS, "line_up"), ("advance", 1200)])
        # A split excuses most of the later cases.
        runs.insert(0, [("work_off", seed + n) for n in range(1 + groups)])
    plan = Plan(
        seed=seed,
        nodes=rng.choice((2, 3, 3, 3, 4)),
        k=rng.choice((1, 2, 2, 3, 3)),
        keys=1,
        settings=rng.choice((*["brisk"] * 5, "brisk and local", "small limits")),
        older=False,
        faults=(),
        history=(
            drawn(_CLIENTS, "work_queue"),
            *[op for run in runs for op in run],
        ),
        queues=True,
    )
    return _at_sites(plan, allowed) if sites else plan


def _operations(fault: str) -> Ops:
    """
    Return the simulator operations for a kind of fault in a history of job queues; the
    first one causes the fault.
    """
    ops = FAULTS[fault].ops
    plain = [n for n in ops if is_of(n, "FaultInjector") and n not in _NEED_ORACLE]
    return {**_OWN.get(fault, {}), **{name: ops[name] for name in plain}}


def _at_sites(plan: Plan, allowed: Collection[str]) -> Plan:
    """
    Return the plan of a simulation run with job queues, with its nodes placed at
    distant sites.  Unlike other plans with sites, it gets no races of Redis clients,
    and a site is cut off only at the end, if at all.
    """
    moved = at_sites(plan, allowed)
    cuts = [op for op in moved.history if op[0] == "cut_site"]
    # At the end, because a cut excuses most of what follows it.
    ending = [*cuts, ("work_queue", plan.seed), ("advance", 700)] if cuts else []
    return replace(moved, history=(*plan.history, *ending))
