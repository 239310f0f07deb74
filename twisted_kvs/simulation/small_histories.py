"""
Draws small histories: two or three nodes, one feature, and two kinds of faults.

Such a history has a few rounds.  In each, clients send commands, ``ambush`` injects one
or two faults while they are in flight, and the cluster recovers.  In the end all keys
are deleted and compacted, late messages arrive, and every reader of the feed resumes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from random import Random
from typing import NamedTuple

from .drawing import (
    COMMITS_MS,
    EARLY_SHARE,
    PAGE_ITEMS,
    POLICIES,
    with_field_ttls,
    with_knobs,
)
from .fault_kinds import CLIENT, DRAW, FAULTS, KEY, NODE, Form, Op, form
from .histories import SMALL_HISTORY, Plan
from .knobs import LARGE_VALUES, Knobs
from .modes import (
    EARLY,
    EVICTIONS,
    MAJORITY,
    MERGING,
    PLAIN,
    QUEUES,
    SITES,
    Mode,
    drawn,
)
from .world.sites import Sites

STRIKES: Mapping[str, str] = {
    **{name: name for name in ("crash", "restart", "stop", "lost-disk", "pause")},
    **{name: name for name in ("full-disk", "slow-disk", "partition")},
    "power-cut": "crash",
    "stall": "slow-disk",
    "removal": "views",
    "deaf": "delay",
    "mute": "delay",
}
"""What an ambush can do, and the kind of fault that this needs.  ``deaf`` jams the
connections to a node, and ``mute`` those from it."""
_AT_NODE = (
    *["full-disk"] * 4,
    *["crash", "restart", "stop"] * 2,
    *("slow-disk", "stall", "pause", "lost-disk", "removal"),
)
_AT_NETWORK = ("partition", "deaf", "mute") * 16
_MILD, _MILD_SHARE = ("full-disk", "stop", "slow-disk"), 0.25
"""These faults excuse the least, so some histories have no other faults."""
_SHAPES = (2, 2), (2, 2), (3, 3), (3, 3), (3, 2)
"""The numbers of nodes and of replicas."""
_LASTS_MS = (20, 20, 500, 500, 1100, 2500, 4000)
_STALLS_MS = (3000, 5000, 9000)
"""Around the times at which a replica and a primary leave the failover order."""
_GAP = form("advance", (3, 20, 20, 400, 3500))
_RECOVER = form("recover", (20, 3000, 3000))
"""Mostly waits for full recovery, because shortcuts stay off until then."""
_WATCH = form("watch", CLIENT, NODE, (True,))


class Feature(NamedTuple):
    """One stored form or one way to write, and the commands that use it."""

    mode: Mode
    """The flag of this mode selects the feature."""
    commands: tuple[Form, ...]
    commits: int = 3
    """About how many commits a command causes; it sends twice as many messages.  A
    command with more than three has several clients, so a round has only one."""
    rounds: int = 6
    """The most rounds in a history; low if the commands take long."""
    weight: int = 1
    knobs: Knobs = ()


def _at_node(*names: str) -> tuple[Form, ...]:
    return tuple(form(name, NODE, DRAW) for name in names)


def _at_all(*names: str) -> tuple[Form, ...]:
    return tuple(form(name, DRAW) for name in names)


def _http(*names: str) -> tuple[Form, ...]:
    return tuple(form(name, CLIENT, NODE, KEY) for name in names)


def _races(mode: Mode, kind: str, weight: int = 1) -> Feature:
    return Feature(mode, (form("race_briefly", (kind,), DRAW),), 12, 3, weight)


_HTTP = (
    *_http("put", "put", "delete", "get", "get", "compare_and_set", "list"),
    *_http("batch", "import_siblings"),
    form("put_with_ttl", CLIENT, NODE, KEY, (1, 3600)),
    form("repeat", CLIENT, NODE),
)
_PADDED = form("put_padded", NODE, KEY, (3600, 1), (400, 10_000), weight=3)
_EVICT = form("evict_all", NODE, weight=3)
_STEPS = _at_all(*["overlap_steps"] * 3, "overlap_large_step")
_JOBS = *_at_all("work_queue"), *_at_node("produce", "clear_queue")
FEATURES: Mapping[str, Feature] = {
    "plain values": Feature(PLAIN, _HTTP, weight=5),
    "large values": Feature(
        PLAIN, (_PADDED, *_http("get", "delete")), rounds=3, knobs=LARGE_VALUES
    ),
    "strings and TTLs": _races(PLAIN, "strings", weight=4),
    "bitmaps": _races(PLAIN, "bits"),
    "scripts": _races(PLAIN, "scripts"),
    "long steps": Feature(PLAIN, _STEPS, commits=12, rounds=2),
    "functions": Feature(PLAIN, _at_node("use_functions"), rounds=4),
    "CRDTs": Feature(MERGING, _at_node("change_crdt"), rounds=4, weight=4),
    "counters in order": _races(MERGING, "counters"),
    "sets in order": _races(MERGING, "sets"),
    "HyperLogLogs and ids": Feature(
        MERGING, _at_all("count_distinct", "take_ids"), commits=6, rounds=3
    ),
    "job queues": Feature(QUEUES, _JOBS, commits=8, rounds=3, weight=2),
    "lists": Feature(QUEUES, _at_node("edit_list", "read_then_trim"), 8, rounds=2),
    "streams": Feature(QUEUES, _at_node("work_stream"), commits=12, rounds=1),
    "evicted values": Feature(EVICTIONS, (_EVICT, *_http("put", "put", "get"))),
    "evicted CRDTs": Feature(
        EVICTIONS, (_EVICT, *_at_node("change_crdt") * 6), rounds=3
    ),
    "sites": Feature(SITES, (*_HTTP, *_races(SITES, "counters").commands), rounds=3),
    "majority keys": Feature(MAJORITY, (form("advance", (20, 200)),), 8, rounds=2),
    "early answers": Feature(EARLY, _at_all("witness"), commits=4, rounds=2),
}
SMALL_FORMS = [one for feature in FEATURES.values() for one in feature.commands]


def draw_small(
    seed: int, modes: Collection[str] = (), allowed: Collection[str] = tuple(FAULTS)
) -> Plan:
    """
    Return the small plan that the arguments decide.

    :param modes: its feature belongs to one of these; without any, to any mode.
    :param allowed: the kinds of faults that it may have.
    """
    rng = Random(f"small {seed}")
    given = set(modes) - {EARLY.name}
    features = [one for one in FEATURES.values() if not given or one.mode.name in given]
    [feature] = rng.choices(features, [one.weight for one in features])
    mode, (nodes, k) = feature.mode, rng.choice(_SHAPES)
    is_early = rng.random() < EARLY_SHARE and not modes
    is_early |= mode is EARLY or EARLY.name in modes
    strikes = _draw_strikes(rng, allowed, is_early=is_early)
    events = ["commit", "message"]
    # HTTP clients get no early answers.
    if is_early and not any(one in _HTTP for one in feature.commands):
        events += ["journal"] * 2
    history: list[Op] = [("keep_only_copies",)] * ("lost-disk" in strikes)
    history += [("watch", reader, rng.choice(NODE), True) for reader in CLIENT]
    history += [one.draw(rng) for one in mode.opening if mode is MAJORITY]
    history += *_commands(rng, feature), ("advance", 50)
    for _ in range(rng.randint((feature.rounds + 1) // 2, feature.rounds)):
        history += _round(rng, feature, strikes, rng.choice(events))
    plan = Plan(
        seed=seed,
        modes=(SMALL_HISTORY, *[mode.name] * (mode is MAJORITY)),
        nodes=nodes,
        k=k,
        keys=rng.choice((1, 1, 2)),
        settings="brisk",
        policy=rng.choice(POLICIES) if mode is EVICTIONS else "",
        page_items=rng.choice(PAGE_ITEMS),
        sites=Sites("abb"[:nodes], 80, True) if mode is SITES else None,
        commit_ms=rng.choice(COMMITS_MS) if is_early else 0,
        history=(*history, ("delete_all",)),
    )
    plan = with_field_ttls(with_knobs(rng, plan))
    return replace(plan, knobs=tuple(dict(plan.knobs + feature.knobs).items()))


def _draw_strikes(
    rng: Random, allowed: Collection[str], *, is_early: bool
) -> list[str]:
    """Return two kinds of faults: one often hits the recovery from the other."""
    at_node = (*_AT_NODE, *["power-cut"] * (2 + 2 * is_early))
    is_mild = rng.random() < _MILD_SHARE
    strikes: list[str] = []
    for hows in (_MILD, _MILD) if is_mild else (at_node, (*at_node, *_AT_NETWORK)):
        left = [how for how in hows if STRIKES[how] in allowed and how not in strikes]
        strikes += [rng.choice(left)] if left else []
    return strikes


def _commands(rng: Random, feature: Feature) -> list[Op]:
    count = 1 if feature.commits > 3 else rng.choice((1, 1, 2, 3))
    return drawn(rng, feature.commands, count)


def _round(rng: Random, feature: Feature, strikes: list[str], event: str) -> list[Op]:
    most = {"commit": feature.commits, "message": 2 * feature.commits}.get(event, 2)
    # The first commits and messages matter most, and some commands have few.
    nth, offset = rng.randint(1, rng.randint(1, most)), rng.choice((0, 0, 0, 1, 2))
    ops: list[Op] = []
    for how in rng.sample(strikes, min(len(strikes), rng.choice((1, 2, 2)))):
        lasts_ms = rng.choice(_STALLS_MS if how == "stall" else _LASTS_MS)
        ops.append(("ambush", event, nth, how, lasts_ms, offset))
        nth += rng.choice((0, 0, 1, 2)) * (event != "journal")
    ops += _commands(rng, feature)
    if feature.commits <= 3 and rng.random() < 0.5:
        ops += _GAP.draw(rng), *_commands(rng, feature)
    ops += _RECOVER.draw(rng), _WATCH.draw(rng)
    return ops + [("deliver_late",)] * (rng.random() < 0.2)
