"""
Draws the plan of a large history from a seed; ``small_histories.py`` has small ones.

A history has a random subset of the modes and of the faults: if all were mixed evenly,
the rare sequences that matter would become even rarer (Groce et al., "Swarm testing",
2012).  Most histories are short, so that many can be run.  Histories of plain values,
alone or with CRDTs, are long, and each of their faults must happen.  In other
histories, three replicas go through shifting partitions, and one key gets most
commands.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from random import Random

from .fault_kinds import FAULTS, NODE, Form, Op, form
from .histories import SETTINGS, Plan
from .knobs import LOOK, SHORT, draw_knobs
from .modes import (
    EARLY,
    EVICTIONS,
    FIELD_TTLS,
    MAJORITY,
    MERGING,
    MODES,
    PLAIN,
    QUEUES,
    QUIET_PERIOD,
    RACE_FIELD_TTLS,
    SITES,
    Block,
    Mode,
    draw_modes,
    drawn,
)
from .world.sites import FAR_S, Sites

DESTRUCTIVE = "destructive"
"""Added to the allowed kinds of faults if a history may lose the only copy of a
write."""
DESTRUCTIVE_SHARE = 0.2
SHIFTING_SHARE, MAJORITY_SHARE = 0.2, 0.15
FIELD_TTLS_SHARE = 0.4
EARLY_SHARE, COMMITS_MS = 1 / 3, (5, 50, 50, 500, 500)
_OVERLAPPING = "race", "script", "change_crdt", "work_queue", "work_stream", "produce"
"""Redis clients of these operations may still be active during the next one."""
_SHIFT = form("shift_partition", range(12), (*["alone"] * 4, "too", "pair", "bridge"))
_GAP = form("advance", (3, 10, 50, 300))
_RESTART = form("restart", NODE)
_LONG_SETTINGS = (*["ordinary", "small limits"] * 2, "spread", "local")
_SHORT_SETTINGS = (
    *["brisk"] * 8,
    *["small limits"] * 4,
    *["brisk and local"] * 2,
    *("ordinary", "spread"),
)
POLICIES = (*["allkeys-lru"] * 3, "allkeys-random", "volatile-lru", "volatile-ttl")
PAGE_ITEMS = (0, 0, 0, 1, 1, 2)
_LAYOUTS = (*["aabb"] * 3, "abc", "abc", "aaabb", "abab", "aab", "abb", "abb", "ab")
_ROUND_TRIPS_MS = (0, 20, 80, 80, 140, 250, 300)
_ALL = ("*",)
_SITE_KEYS = (
    *[((), ())] * 3,
    *[(_ALL, ())] * 4,
    (_ALL, ("r?", "m.s?")),
    (_ALL, ("r?", "x?")),
    (_ALL, ("0/x?", "m.r?")),
    (("near", "r?"), ()),
    (("near", "x?", "m.*"), ("m.r?",)),
)
"""Values of ``KVS_LOCAL_KEYS`` and ``KVS_ORDERED_KEYS``.  Each treats the keys of a
race in ``workloads/redis_races.py`` alike."""


def draw(
    seed: int, modes: Collection[str] = (), allowed: Collection[str] = tuple(FAULTS)
) -> Plan:
    """
    Return the plan that the arguments decide.

    :param modes: the modes that it must have; see ``draw_modes``.
    :param allowed: the kinds of faults that it may have.
    """
    others = [name for name in modes if name != EARLY.name]
    rng = Random(f"rare paths {seed}")
    plan = with_knobs(rng, draw_usual(seed, others, allowed))
    # Do not shift with sites or groups: they need their own layouts and splits.
    may_shift = all(MODES[name].commands for name in others) and "partition" in allowed
    if may_shift and rng.random() < SHIFTING_SHARE:
        plan = _shifting(rng, plan, others, restarts="restart" in allowed)
    rng = Random(f"majority {seed}")
    if not others and rng.random() < MAJORITY_SHARE:
        plan = _with_mode(rng, plan, MAJORITY, allowed)
    rng = Random(f"early {seed}")
    if (rng.random() < EARLY_SHARE and not modes) or EARLY.name in modes:
        plan = _with_mode(rng, plan, EARLY, allowed)
        plan = replace(plan, commit_ms=rng.choice(COMMITS_MS))
    return with_field_ttls(plan, may_partition="partition" in allowed)


def with_field_ttls(plan: Plan, *, may_partition: bool = False) -> Plan:
    """Return a plan in which, if it changes CRDTs, hash fields may get TTLs."""
    rng = Random(f"field TTLs {plan.seed}")
    has_crdts = any(str(op[0]).startswith("change_crdt") for op in plan.history)
    if not has_crdts or rng.random() >= FIELD_TTLS_SHARE:
        return plan
    history = [FIELD_TTLS.draw(rng), *plan.history]
    if may_partition and rng.random() < 0.5:
        history.insert(rng.randint(2, len(history)), RACE_FIELD_TTLS.draw(rng))
    return replace(plan, history=tuple(history))


def _with_mode(rng: Random, plan: Plan, mode: Mode, allowed: Collection[str]) -> Plan:
    """
    Add a mode to any plan; its operations mostly go where Redis clients are active.
    """
    history = [*[one.draw(rng) for one in mode.opening], *plan.history]
    count = rng.randint(0, max(mode.counts))
    for op in drawn(rng, _allowed(mode.workloads, allowed), count):
        weights = [1 + 5 * (one[0] in _OVERLAPPING) for one in history]
        history.insert(rng.choices(range(len(history)), weights)[0] + 1, op)
    return replace(plan, modes=(*plan.modes, mode.name), history=tuple(history))


def with_knobs(rng: Random, plan: Plan) -> Plan:
    """Return a plan with random knobs, but none that would overload its cluster."""
    plan = replace(plan, knobs=draw_knobs(rng))
    if plan.page_items and SHORT in dict(plan.knobs):
        # Lengthen the slices of long steps: each page would end a slice, and small
        # commands would queue for seconds.
        plan = replace(plan, knobs=tuple((dict(plan.knobs) | {LOOK: 1500}).items()))
    if plan.sites and plan.sites.round_trip_ms / 1000 > FAR_S:
        # Drop these knobs: with so little data per round trip, replication falls
        # behind.
        knobs = [one for one in plan.knobs if not one[0].startswith(("delta", "push"))]
        return replace(plan, knobs=tuple(knobs))
    return plan


def _shifting(
    rng: Random, usual: Plan, given_modes: Collection[str], *, restarts: bool
) -> Plan:
    """Return a history of shifting partitions with a plan's seed, knobs and pages."""
    modes = [MODES[name] for name in usual.modes]
    if not given_modes:
        modes = rng.choices((PLAIN, MERGING, QUEUES), (4, 4, 1))
        modes += [EVICTIONS] * (rng.random() < 0.7)
    forms = [one for mode in modes for one in mode.commands]

    def commands() -> list[Op]:
        ops = drawn(rng, forms, rng.randint(2, 6))
        return [op for command in ops for op in (command, _GAP.draw(rng))]

    history = [one.draw(rng) for mode in modes for one in mode.opening]
    for number in range(rng.randint(2, 4)):
        history += _SHIFT.draw(rng), *commands()
        if restarts and rng.random() < 0.1:
            history.append(_RESTART.draw(rng))
        if not number or rng.random() < 0.5:
            history += ("await_absence",), *commands()
        history.append(("advance", rng.choice((50, 700, 1500))))
    return Plan(
        seed=usual.seed,
        modes=tuple(mode.name for mode in modes),
        nodes=rng.choice((3, 3, 3, 4)),
        k=3,
        settings=rng.choice(("brisk", "brisk", "brisk and local")),
        knobs=usual.knobs,
        policy=rng.choice(POLICIES) if EVICTIONS in modes else "",
        page_items=usual.page_items,
        history=tuple(history),
    )


def draw_usual(
    seed: int, modes: Collection[str] = (), allowed: Collection[str] = tuple(FAULTS)
) -> Plan:
    """Return a short or long plan without knobs; see ``draw``."""
    rng = Random(seed)
    chosen = draw_modes(rng, modes)
    is_long = chosen in ((PLAIN,), (PLAIN, MERGING))
    nodes = rng.choice((2, 3, 3, 3, 4, 4, 5 if is_long else 2))
    k = rng.choice((1, 2, 2, 3, 3, 3 if is_long else 2))
    settings = rng.choice(_LONG_SETTINGS if is_long else _SHORT_SETTINGS)
    sites = None
    if SITES in chosen:
        layout, trip_ms = rng.choice(_LAYOUTS), rng.choice(_ROUND_TRIPS_MS)
        nodes, sites = len(layout), Sites(layout, trip_ms, rng.random() < 0.85)
        if settings == "small limits" and trip_ms / 1000 > FAR_S:
            # Avoid the small limits: at one version per round trip, replication falls
            # behind the clients.
            settings = "brisk"
    harmless = [name for name in allowed if not FAULTS[name].is_destructive]
    may_destroy = rng.random() < DESTRUCTIVE_SHARE or not harmless
    allowed = sorted(allowed if may_destroy else harmless)
    faults = _draw_faults(rng, allowed, None if is_long else chosen)
    faults = _possible_faults(faults, k=k, spare=nodes - k)
    allowed += [DESTRUCTIVE] * may_destroy
    history = (_long if is_long else _short)(rng, chosen, faults, allowed)
    if "lost-disk" in allowed and not may_destroy:
        history.insert(0, ("keep_only_copies",))
    has_orders = (sites and sites.named) or SETTINGS[settings].redis_local
    local_keys, ordered_keys = rng.choice(_SITE_KEYS) if has_orders else (_ALL, ())
    return Plan(
        seed=seed,
        modes=tuple(mode.name for mode in chosen),
        nodes=nodes,
        k=k,
        keys=rng.choice((1, 1, 2, 3)),
        settings=settings,
        policy=rng.choice(POLICIES) if EVICTIONS in chosen else "",
        page_items=rng.choice(PAGE_ITEMS),
        sites=sites,
        local_keys=local_keys,
        ordered_keys=ordered_keys,
        commit_ms=rng.choice(COMMITS_MS) if EARLY in chosen else 0,
        older="updates" in faults,
        faults=tuple(faults) if is_long else (),
        history=tuple(history),
    )


def _draw_faults(
    rng: Random, allowed: Sequence[str], short_modes: Iterable[Mode] | None
) -> list[str]:
    """:param short_modes: the modes of a short history; None for a long one."""
    if not allowed or rng.random() < 0.05:
        return []
    if short_modes is None:
        share = rng.choice((0.1, 0.2, 0.4))
        faults = [name for name in allowed if rng.random() < share]
        faults = faults or [rng.choice(allowed)]
    else:
        count = min(rng.choice(mode.kinds) for mode in short_modes)
        weights = [FAULTS[name].weight for name in allowed]
        faults = rng.choices(allowed, weights, k=count)
    destructive = [name for name in allowed if FAULTS[name].is_destructive]
    if destructive and set(faults).isdisjoint(destructive):
        faults.append(rng.choice([*destructive, *{"lost-disk"}.intersection(allowed)]))
    return list(dict.fromkeys(faults))


def _possible_faults(faults: list[str], *, k: int, spare: int) -> list[str]:
    # Isolating a proxy needs a proxy; damage is found by comparing two replicas.
    needs = {"isolated-proxy": spare > 0, "broken-disk": k > 1}
    return [
        f for f in faults if f not in needs or (needs[f] and "k-change" not in faults)
    ]


def _allowed(forms: Iterable[Form], allowed: Collection[str]) -> list[Form]:
    return [one for one in forms if all(need in allowed for need in one.needs)]


def _of_faults(
    modes: Iterable[Mode], faults: Collection[str], allowed: Collection[str]
) -> list[Form]:
    """Return the operations of some faults, and their scenarios in some modes."""
    forms = [one for name in faults for one in FAULTS[name].forms]
    for mode in modes:
        forms += [f for f in (*mode.causes, *mode.scenarios) if f.needs[0] in faults]
    return _allowed(forms, allowed)


def every_form(allowed: Collection[str]) -> dict[str, Form]:
    """Return by name the workloads and faults of all modes, as far as allowed."""
    forms = _of_faults(MODES.values(), [n for n in FAULTS if n in allowed], allowed)
    forms += _allowed((f for mode in MODES.values() for f in mode.workloads), allowed)
    return {one.name: one for one in forms}


def _short(
    rng: Random, modes: Sequence[Mode], faults: Sequence[str], allowed: Collection[str]
) -> list[Op]:
    blocks: list[Block] = []
    causes = _allowed((one for mode in modes for one in mode.causes), allowed)
    for fault in faults:
        if own_forms := [one for one in causes if one.needs[0] == fault]:
            blocks.append(drawn(rng, own_forms, 1))
        else:
            aftermath = [one for mode in modes for one in mode.aftermath]
            blocks.append([f.draw(rng) for f in (FAULTS[fault].forms[0], *aftermath)])
    single: list[Op] = []
    if faults:
        forms = _of_faults(modes, faults, allowed)
        single += drawn(rng, forms, rng.randint(0, len(faults)))
    for mode in modes:
        single += drawn(rng, _allowed(mode.workloads, allowed), rng.choice(mode.counts))
        blocks += mode.own_faults(rng, every_form(allowed))
    blocks += [[op] for op in single]
    rng.shuffle(blocks)
    opening = [one.draw(rng) for mode in modes for one in mode.opening]
    return opening + [op for block in blocks for op in block]


def _long(
    rng: Random, modes: Sequence[Mode], faults: Sequence[str], allowed: Collection[str]
) -> list[Op]:
    size = 200 if rng.random() < 0.02 else rng.choice((8, 12, 12, 18, 18, 25, 25, 60))
    forms = [next_form for mode in modes for next_form in mode.workloads]
    forms = list(dict.fromkeys(forms + _of_faults(modes, faults, allowed)))
    weights = [rng.choice((1, 1, 2, 4)) for _ in forms]
    chosen = rng.choices(forms, weights, k=rng.randint(size // 2, size))
    causes = {FAULTS[name].forms[0]: FAULTS[name] for name in faults}
    for cause in causes:
        if cause not in chosen:
            chosen.insert(rng.randrange(len(chosen)), cause)
    history: list[Op] = []
    for next_form in chosen:
        history.append(next_form.draw(rng))
        if next_form in causes and causes[next_form].is_lasting and rng.random() < 0.5:
            history.append(("advance", rng.choice((50, 200, 700))))
    if faults and rng.random() < 0.4:
        at = rng.randint(len(history) // 2, len(history))
        history[at:at] = [next_form.draw(rng) for next_form in QUIET_PERIOD]
    return history
