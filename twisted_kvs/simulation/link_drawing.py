"""
Draws the plan of a history of links from a seed.

Each end draws a plan of the other modes, with its cluster, knobs and faults.  The
history has one theme, which puts operations together that chance would seldom join.
The operations of the ends go between these.

In a light theme the values are small, the limits of links are knobs, and one end may
have the clients of the other modes, too.  A heavy theme has the real limits and slow
lines, and lasts many minutes; it takes only the faults of the ends.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from dataclasses import replace
from random import Random

from .drawing import draw
from .fault_kinds import FAULTS
from .histories import Plan
from .knobs import draw_link_knobs
from .modes import EVICTIONS, GROUPS, LINKS, SITES
from .notation import parse

_WORDS = {
    "KINDS": "'text'|'counter'|'hash'|'set'|'zset'|'list'|'stream'|'list'|'stream'",
    "LARGE": "'list'|'hash'|'set'|'zset'|'stream'",
    "PAGED": "'hash'|'hash'|'set'|'zset'",
    "NAME": "'a'|'b'|'c'",
    "END": "'shop'|'office'",
    "BOOL": "False|True",
    "PROXY": "'none'|'tunnel'|'nginx'|'strict'",
    "CHOICE": "'continue'|'fill'|'take-back'",
}
"""The values of arguments; one is drawn for each use."""
_PARTS: dict[str, tuple[str, ...]] = {
    "Write": (
        *["write_key rule=MIRROR name=NAME kind=KINDS anew=BOOL"] * 3,
        "write_keys rule=MIRROR",
        "expire_key rule=MIRROR name=NAME after_ms=0|0|500|900000",
        *["add_to rule=QUEUE count=1|2|5"] * 3,
        "push_equal rule=QUEUE count=1|2|5",
    ),
    "Moment": ("wait seconds=0|0.005|0.01|0.02|0.04|0.1|0.6|2",),
    "Pause": ("wait seconds=0.1|0.6|2|4|6",),
    "While": ("wait seconds=0|0.02|0.1|0.6|3|10|30",),
    "Heard": ("wait seconds=7",),
    "Trade": ("Write; Moment", "Write; Moment; Write; Pause"),
    "Late": ("lose_answer after_calls=0|0|1|2|3 late_s=0|0.3|2|9|20",),
    "Fault": (
        *(
            "Late",
            "Late",
            "cut_line",
            "cut_line silently=BOOL",
            "heal_line",
            "heal_line",
        ),
        *("second_link", "dial node=n0|n1|n2", "delay_line milliseconds=5|50|300"),
    ),
    "Trouble": ("Fault; While", ""),
    "Race": (
        "Late; write_keys rule=MIRROR; wait seconds=0.6; write_keys rule=MIRROR; Pause",
        "Late; add_to rule=QUEUE count=2; wait seconds=0.6; add_to rule=QUEUE; Pause",
        "write_keys rule=MIRROR; Pause; cut_line; expire_key rule=MIRROR name=NAME; "
        "forget_deletes rule=MIRROR; wait seconds=0|25; heal_line; Pause",
        "delay_line milliseconds=50; write_key rule=MIRROR name='a' kind='list'; "
        "await_copy rule=MIRROR elements=3|6; Overtake; Moment; Overtake?",
        "delay_line milliseconds=50; Overtake; Soon; Overtake; Soon; Overtake; Pause; "
        "Overtake; Soon; Overtake",
    ),
    "Soon": ("wait seconds=0.1|0.15|0.2|0.4",),
    "Overtake": (
        "expire_key rule=MIRROR name='a'",
        "write_key rule=MIRROR name='a' kind=LARGE",
        "write_key rule=MIRROR name='a' kind='list'",
    ),
    "Round": ("Write; Moment; Write; Moment; Fault; Moment", "Trade; Race"),
    "Restore": (
        "Trade; snapshot_end end=HERE; write_keys rule=MIRROR; Trade; Pause; Return",
        "cut_line; add_to rule=QUEUE count=2; snapshot_end end=HERE; heal_line; Heard; "
        "Return",
        "Trade; Pause; Return",
    ),
    "Return": ("restore_end end=HERE choice=CHOICE; Trade?; Pause; Choose?; Trade?",),
    "Choose": ("choose end=END", "keep_setup whose=END"),
    # Changes of the fleet.
    "Feed": ("add_to rule=RULE count=1|2|5",),
    "Add": ("add_rule rule=RULE renamed=BOOL for_all=BOOL",),
    "Drop": ("drop_rule rule=RULE", "drop_rule rule=RULE", "new_file"),
    "Change": (
        *("Add", "Add", "Drop", "Drop; Heard", "new_file rules=RULE"),
        "pry kind='pull'|'pull'|'push'|'send'",
        "pause_link paused=True|False|False",
        "set_quota kb=0|1|50",
    ),
    "First": ("Trade", "cut_line; Pause; add_rule rule=RULE renamed=BOOL for_all=True"),
    "Scribble": ("scribble rule='offers'; scribble rule='stock' anew=BOOL",),
    "Sequel": ("Feed", "Write", "Scribble", "Choose", "Choose"),
    "Turn": ("Fault?; Feed; Moment; Fault?; Change; Pause; Sequel",),
    "Again": (
        "Drop; Heard; Scribble; Add; Heard",
        "Drop; wait seconds=2; Scribble; new_file rules=RULE; Heard",
    ),
    # Heavy parts.
    "Line": ("slow_line kbit=128|1000|100000 proxy=PROXY",),
    "Bulk": (
        "Drip; Drip; Burst; Drip; Burst",
        "add_to rule=MIRROR count=10|40 size=100|5000|12000",
        "add_to rule=MIRROR count=1|2 size=20000|150000",
        "add_to rule=QUEUE count=1 size=20000|150000",
    ),
    "Drip": ("add_to rule=MIRROR count=1 size=5000; wait seconds=0.02",),
    "Burst": ("add_to rule=MIRROR count=25|37 size=5000; wait seconds=2.2",),
    "Fill": ("fill_collection rule=MIRROR kind=PAGED items=200|600 renames=BOOL",),
    "Edit": (
        "edit_item rule=MIRROR how='set'|'remove'|'expire' item=0|1|2|3",
        "churn rule=MIRROR items=1|40|-1|-40|-190 times=1|8",
        "churn rule=MIRROR items=1|-1 times=60",
        "expire_key rule=MIRROR name='g' after_ms=0|900000",
        "Fill",
    ),
    "Edits": ("Edit; Moment; Trouble?",),
    "Order": ("demand_prompt_order",),
    "Refused": (
        "limit_end end=THERE cap_kb=300; add_to rule=MIRROR count=30|40 size=12000",
        "limit_end end=THERE cap_kb=0 value_kb=100; "
        "add_to rule=MIRROR|QUEUE count=1 size=150000",
        "limit_end end=THERE cap_kb=100; Fill; Bulk",
    ),
    "Import": ("import_end end=HERE keep=BOOL line_ms=0|500|2000",),
    "Killed": ("import_end end=HERE keep=BOOL line_ms=0|500 lines=-1|-1|2|5|9|14",),
    "Imports": (
        "Import",
        "Killed; While",
        "Killed; Trade; Import",
        "Killed; unpause end=HERE",
    ),
    "Lose": ("lose_end end=HERE; Trade; While",),
    "Mistake": (
        "run_unlinked name=NAME deletes=BOOL",
        "cut_line; Bulk; wait seconds=30",
        "twin_shop",
        "run_unlinked name=NAME deletes=BOOL",
    ),
    "Move": (
        "set_addresses hosts='office'|'new'|'new'|'dead'|'copy'|'new+dead'|'copy+new'; "
        "Write; While; Change?; Trouble; retire_addresses",
    ),
}
"""The alternatives of each part.  A part with ``?`` is left out half of the time."""
LIGHT = (
    *["Round; Round; Round; Round?; Round?"] * 4,
    *["Round; Restore; Round?; Restore?"] * 3,
    *["Add; Pause; Turn; Turn; Turn?"] * 2,
    "Add; Heard; Late; Feed; Moment; Fault?; Add; heal_line; Heard; Add; Heard; Add?",
    "Add; Feed; Heard; Again; choose end=END; cut_line?; Again; heal_line; Heard",
    "Add; Pause; cut_line?; Feed; snapshot_end end='office'; heal_line; Heard; Change; "
    "Heard; Turn?; restore_end end='office'; Turn?; Heard; Choose",
)
HEAVY = (
    "Line; Refused; While; Trade; Trouble; demand_idle_line",
    "slow_line kbit=16|64|128 proxy=PROXY; flap up_s=15|40|90?; Trouble; Bulk; Trade; "
    "Order?; Bulk?; Fill?",
    "slow_line kbit=1000|100000 proxy=PROXY; Trouble; "
    "add_to rule=MIRROR|QUEUE count=1 size=600000|1200000; Trade; Order?",
    "Line; Refused; While; Trade; Trouble; Order; add_to rule=MIRROR count=30|30|520?",
    *[
        "Line; Fill; While; Edits; Edits; Edits?; "
        "demand_cheap_edit rule=MIRROR how='set'|'remove'?"
    ]
    * 2,
    *[
        "Line; write_keys rule='sales'; write_keys rule='prices'; Fill?; "
        "add_to rule='orders'|'jobs' count=2|50; Trade; cut_line?; Trade; "
        "export_end end=HERE; heal_line; expire_key rule='sales'|'prices' name=NAME?; "
        "Trade?; While; Lose?; Imports; Trade; Trouble"
    ]
    * 2,
    "Add; Feed; Heard; cut_line?; Feed; export_end end='office'; heal_line; Heard; "
    "Change; Heard; lose_end end='office'?; import_end end='office'; Heard; Scribble; "
    "Add; Heard; Choose",
    "Line; write_keys rule='sales'; write_keys rule='prices'; Trade; Mistake; While; "
    "Trouble",
    "slow_line kbit=64|128 proxy=PROXY; Add; Heard; "
    "add_to rule=RULE count=1|2 size=20000|60000; Change; While; Trouble; Sequel",
    "copy_office; Move; Move?; Move?",
)
HEAVY_SHARE, TWO_SHOPS_SHARE = 0.3, 0.2
NODES_MAX = 3
"""A history of links is long, and its cost grows with the square of an end's nodes."""
OPERATIONS_MAX = 10
"""How many operations of its own plan an end runs, at most."""
_LINE_FAULTS = "cut_line", "flap", "lose_answer", "second_link"
_RESTORES = "restore_end", "lose_end", "import_end"
_NEEDS = dict.fromkeys(_LINE_FAULTS, "partition") | dict.fromkeys(
    _RESTORES, "lost-disk"
)
_FAULT_OPS = frozenset(one.name for row in FAULTS.values() for one in row.forms) | {
    "cut_power",
    "cut_site",
}
_FAULTS_OF_ONE = frozenset(
    {"kill", "start", "restart", "stop", "pause", "skew", "update"}
    | {"cut_power", "full", "short", "slow", "stall"}
)
"""The operations of the other modes that need no second node."""
_LEFT_OUT = frozenset({"keep_only_copies"})
_ARGUMENT = re.compile(r"(?<==)\S+")


def draw_links(
    seed: int, modes: Collection[str] = (), allowed: Collection[str] = tuple(FAULTS)
) -> Plan:
    """
    Return the plan that the arguments decide.

    :param modes: the other modes that each end must have.
    :param allowed: the kinds of faults that it may have.
    """
    rng = Random(f"links {seed}")
    is_heavy = rng.random() < HEAVY_SHARE and EVICTIONS.name not in modes
    # Only a restore of a whole end destroys data, since the checkers know its losses.
    harmless = [name for name in allowed if not FAULTS[name].is_destructive]
    count = 2 + (rng.random() < TWO_SHOPS_SHARE)
    ends = [_draw_end(rng, modes, harmless, is_heavy=is_heavy) for _ in range(count)]
    # Clients at all ends would make a history slow, and meet each other nowhere.
    busy = None if is_heavy else rng.choice((*ends, None))
    ends = [end if end is busy else _only_faults(rng, end) for end in ends]
    theme = rng.choice(HEAVY if is_heavy else LIGHT)
    # Most histories begin with live links, and the others meet the first contact.
    theme = f"settle; {theme}" if is_heavy or rng.random() < 0.8 else f"First; {theme}"
    history = [
        op
        for op in parse("; ".join(_expand(rng, theme, _draw_roles(rng, count - 1))))
        if op[0] not in _NEEDS or _NEEDS[str(op[0])] in allowed
    ]
    blocks = [[op] for op in history]
    for index, end in enumerate(ends):
        visit = "visit", max(index - 1, 0), "shop" if index else "office"
        places = rng.choices(
            range(len(blocks)), k=min(len(end.history), OPERATIONS_MAX)
        )
        for place, op in zip(sorted(places), end.history, strict=False):
            blocks[place] += [op] if visit in blocks[place] else [visit, op]
        blocks[0][:0] = [visit, ("keep_only_copies",)] * ("lost-disk" in allowed)
    office, *shops = [replace(end, history=()) for end in ends]
    return replace(
        office,
        seed=seed,
        modes=(*office.modes, LINKS.name),
        knobs=office.knobs + (() if is_heavy else draw_link_knobs(rng)),
        shops=tuple(shops),
        history=tuple(op for block in blocks for op in block),
    )


def _draw_end(
    rng: Random, modes: Collection[str], allowed: Collection[str], *, is_heavy: bool
) -> Plan:
    given = [name for name in modes if name != LINKS.name]
    # A machine with groups has no links.
    unfit = {GROUPS.name, *[EVICTIONS.name] * is_heavy}
    plan = draw(rng.getrandbits(32), given, allowed)
    while unfit.intersection(plan.modes) or plan.nodes > NODES_MAX:
        plan = draw(rng.getrandbits(32), given, allowed)
    history = [op for op in plan.history if op[0] not in _LEFT_OUT]
    if is_heavy:
        knobs = () if rng.random() < 0.5 else plan.knobs
        plan = replace(plan, settings="brisk", knobs=knobs)
        plan = replace(plan, page_items=rng.choice((0, 0, 16, 64)))
    if SITES.name not in plan.modes and rng.random() < (0.8 if is_heavy else 0.5):
        plan = replace(plan, nodes=1, k=1)
        history = [op for op in history if op[0] in _FAULTS_OF_ONE]
    return replace(plan, faults=(), history=tuple(history))


def _only_faults(rng: Random, plan: Plan) -> Plan:
    faults = [op for op in plan.history if op[0] in _FAULT_OPS]
    return replace(plan, history=tuple(faults[: rng.randint(0, 4)]))


def _draw_roles(rng: Random, shops: int) -> dict[str, str]:
    """Return the values that stay the same, so that operations meet at one rule."""
    here = rng.choice(("shop", "office"))
    mirror, queue = ("sales", "orders") if here == "shop" else ("prices", "jobs")
    return {
        "HERE": repr(here),
        "THERE": "'office'" if here == "shop" else "'shop'",
        "MIRROR": repr(mirror),
        "QUEUE": repr(queue),
        "RULE": repr(rng.choice(("offers", "stock", "returns", "tasks"))),
        "SHOP": str(rng.randrange(shops)),
        "SHOPS": str(shops),
    }


def _expand(rng: Random, text: str, roles: dict[str, str]) -> Iterator[str]:
    """Yield the operations of a part, with drawn arguments."""

    def value(found: re.Match[str]) -> str:
        word = rng.choice(_WORDS.get(found[0], found[0]).split("|"))
        return roles.get(word, word)

    for step in filter(None, text.split("; ")):
        if step.endswith("?") and rng.random() < 0.5:
            continue
        if (step := step.removesuffix("?")) in _PARTS:
            # Let trade also go the other way, and to the other shop.
            is_free = step in ("Write", "Round", "Restore") and rng.random() < 0.5
            other = _draw_roles(rng, int(roles["SHOPS"])) if is_free else roles
            yield from _expand(rng, rng.choice(_PARTS[step]), other)
        else:
            is_global = (
                step.startswith(("wait", "copy_office", "settle"))
                or "_addresses" in step
            )
            yield _ARGUMENT.sub(value, step) + f" shop={roles['SHOP']}" * (
                not is_global
            )
