"""
Draws the faults and commands of a comparison of two clusters from a seed.

Gossip costs more than commands do, so many keys share the faults of a comparison.  Each
key draws a few kinds of commands, and the phases in which it gets them.

Rules: R43, pops; R46, absent members.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import count
from random import Random
from typing import NamedTuple, TypeAlias

from twisted_kvs.simulation.knobs import Knobs, draw_knobs

CONTROL = "control"
"""The name of the checker, and of the flag of ``kvs simulate``."""
REPLICAS, PROXY = (0, 1, 2), 3
KEYS, PHASES = 32, 7
FAILOVER_S = 4.5
"""After this time in a phase, all nodes of a side agree on their primary."""
GROWING = "growing"
"""A word in the keys of those collections from which no command removes an item."""


class Profile(StrEnum):
    """The feature that a comparison tests."""

    EXPIRY = "expiry"
    EVICTION = "eviction"
    FORGETTING = "forgotten evictions"
    """
    The tombstones of evictions exceed their budget at once, so replicas forget them
    while a member is absent.
    """
    PAGES = "pages against whole values"


class Phase(NamedTuple):
    """Which replicas reach each other from now on; a replica on no side is down."""

    sides: tuple[tuple[int, ...], ...] = (REPLICAS,)
    restarts: tuple[int, ...] = ()

    @property
    def running(self) -> list[int]:
        return sorted(at for side in self.sides for at in side)

    def __str__(self) -> str:
        words = ["sides " + "|".join("".join(map(str, one)) for one in self.sides)]
        words += [f"{at} is down" for at in REPLICAS if at not in self.running]
        return ", ".join(words + [f"{at} restarts" for at in self.restarts])


class Command(NamedTuple):
    """A Redis command, or ``EVICT``, for the node with the number ``at``."""

    at: int
    name: str
    key: str
    arguments: str = ""
    """``~`` stands for a long text, and ``@4`` for the time in about four seconds."""

    def __str__(self) -> str:
        return f"at {self.at}: {self.name} {self.key} {self.arguments}".rstrip()


class Round(NamedTuple):
    """Commands for different keys, which are sent at once, and the pause after them."""

    commands: tuple[Command, ...]
    pause_s: float


Step: TypeAlias = Phase | Round


@dataclass(frozen=True, slots=True, kw_only=True)
class ComparisonPlan:
    """
    The phases and rounds of a comparison, and its clusters.  Each replica has a site.
    """

    seed: int
    profile: Profile
    page_items: int = 0
    knobs: Knobs = ()
    proxy_site: int | None = None
    """The replica whose site and faults the proxy shares; None: there is no proxy."""
    skews_s: tuple[float, ...] = (0, 0, 0)
    """The error of the wall clocks at each site."""
    steps: tuple[Step, ...]

    def site(self, at: int) -> int:
        """Return the replica that runs the commands of a node."""
        return (self.proxy_site or 0) if at == PROXY else at

    def only(self, commands: Collection[Command]) -> ComparisonPlan:
        """Return the plan without all other commands."""
        steps = [
            Round(tuple(c for c in step.commands if c in commands), step.pause_s)
            if isinstance(step, Round)
            else step
            for step in self.steps
        ]
        return replace(self, steps=tuple(steps))

    @property
    def commands(self) -> list[Command]:
        return [c for one in self.steps if isinstance(one, Round) for c in one.commands]

    def __str__(self) -> str:
        words = [str(self.profile), f"{len(self.knobs)} knobs"]
        words += [f"pages of {self.page_items}"] * bool(self.page_items)
        words += [f"proxy beside {self.proxy_site}"] * (self.proxy_site is not None)
        words += [f"clocks off by {self.skews_s} s"] * any(self.skews_s)
        return ", ".join(words)


class _Type(NamedTuple):
    """Commands without their key: ``n`` is a new number, ``f`` a recurring name."""

    read: str
    adds: tuple[str, ...]
    changes: tuple[str, ...] = ()
    """For a type with pages, the first two change and remove the same items."""
    expiring: tuple[str, ...] = ()


_TYPES = {
    "text": _Type(
        "GET",
        ("SET v{n}", "SET v{n}~"),
        expiring=("SET v{n} PXAT @{t}", "SET v{n}~ PXAT @{t}"),
    ),
    "counter": _Type(
        "GET", ("INCRBY {n}",), ("SET {n}000",), ("SET {n}000 PXAT @{t}",)
    ),
    "hash": _Type(
        "HGETALL",
        ("HSET a{n} 1", "HSET a{n} 1 b{n} 1 c{n} 1"),
        ("HINCRBY x {n}", "HDEL x", "HSET {f} {n}000", "HDEL {f} {old}"),
    ),
    "set": _Type(
        "SMEMBERS",
        ("SADD a{n}", "SADD a{n} b{n} c{n}"),
        ("SADD {f}", "SREM {f} {old}"),
    ),
    "zset": _Type(
        "ZRANGE 0 -1 WITHSCORES",
        ("ZADD {n} a{n}", "ZADD 1 a{n} 2 b{n} 3 c{n}"),
        ("ZINCRBY {n} x", "ZREM x", "ZREM {f} {old}", "ZPOPMIN 2"),
    ),
    "list": _Type(
        "LRANGE 0 -1",
        ("RPUSH a{n}~ b{n}~", "LPUSH a{n}~", "RPUSH a{n}"),
        ("LPOP", "RPOP 2", "LTRIM 2 -1", "LSET 0 s{n}"),
    ),
    "stream": _Type(
        "XRANGE - +", ("XADD {n}-0 f a{n}~", "XADD {n}-0 f a{n}"), ("XTRIM MAXLEN 1",)
    ),
}
_COLLECTIONS = *("hash", "set", "zset", "list") * 2, "stream"
_TTLS_S = 1, 1, 4, 9, 15, 900
_RENEW = "PEXPIREAT @{t}"
_AT_ONE_PRIMARY = "LPOP", "RPOP", "ZPOPMIN", "LTRIM"
"""
The commands that may run at the primary of the whole cluster, not of their site.
They then go by that node's clock, and wait for a failover that ends at a different time
in the two clusters.
"""
_PAIRS = ((0, 1), (2,)), ((0,), (1, 2)), ((0, 2), (1,))
_APART = (0,), (1,), (2,)
_SIDES = (*_PAIRS * 2, *[_APART] * 7, (REPLICAS,))
"""
The partitions to draw from.  Most are ``_APART``, because three concurrent versions
need three separate sides.
"""


def reads_of(at: int, key: str) -> list[Command]:
    """Return the commands that show the expiry of a key, and then its value."""
    reads = {_TYPES[word].read: None for word in key.split("-") if word in _TYPES}
    return [_command(at, key, text) for text in ("PEXPIRETIME", *reads)]


def _command(at: int, key: str, text: str) -> Command:
    name, _, arguments = text.partition(" ")
    return Command(at, name, key, arguments)


class _Key(NamedTuple):
    name: str
    forms: list[str]
    phases: range
    share: float
    """The fraction of the rounds in these phases in which the key gets a command."""
    evicted_in: range = range(PHASES)


def draw_comparison(seed: int, faults: Collection[str]) -> ComparisonPlan:
    """:param faults: the kinds of faults that it may have."""
    rng = Random(seed)
    profile = list(Profile)[seed % len(Profile)]
    proxy_site = rng.choice(REPLICAS) if rng.random() < 0.2 else None
    is_skewed = rng.random() < 0.25 and "skew" in faults and profile is Profile.EXPIRY
    # Add fractions of a second, to keep the timestamps of different rounds apart.
    skews_s = [rng.choice((-3, 0, 5)) + at * 0.04 for at in REPLICAS]
    numbers = range(2 * KEYS if profile is Profile.FORGETTING else KEYS)
    keys = [_draw_key(rng, profile, number) for number in numbers]
    for key in keys if is_skewed else ():
        key.forms[:] = [f for f in key.forms if not f.startswith(_AT_ONE_PRIMARY)]
    return ComparisonPlan(
        seed=seed,
        profile=profile,
        page_items=rng.choice((1, 2) if profile is Profile.PAGES else (0, 0, 0, 1, 2)),
        knobs=draw_knobs(rng),
        proxy_site=proxy_site,
        skews_s=tuple(skews_s) if is_skewed else (0, 0, 0),
        steps=tuple(
            _draw_steps(rng, keys, _draw_phases(rng, profile, faults), proxy_site)
        ),
    )


def _draw_key(rng: Random, profile: Profile, number: int) -> _Key:
    words, forms = _draw_forms(rng, profile)
    first = rng.randrange(PHASES - 2)
    # Give some keys few phases, so that no later write hides what becomes of them.
    length = rng.choice((1, 1, 2, PHASES) if words == ["text"] else (2, 4, 4, PHASES))
    name, phases = "-".join([*words, str(number)]), range(first, first + length)
    if GROWING in words:
        # An eviction can leave part of a value only if several replicas had it.
        # Mostly evict in one phase: another eviction would often remove the evidence.
        once = range(2 + number % 3, 3 + number % 3)
        return _Key(name, forms, range(PHASES), 0.85, once if number % 5 else phases)
    return _Key(name, forms, phases, 1 if length == 1 else rng.choice((0.4, 0.8)))


def _draw_forms(rng: Random, profile: Profile) -> tuple[list[str], list[str]]:
    """Return the words in the name of a key, and its commands."""
    if profile is Profile.FORGETTING and rng.random() < 0.92:
        return ["text"], ["SET v{n}", "EVICT"]
    has_evictions = profile is Profile.EVICTION
    if profile is Profile.FORGETTING or (has_evictions and rng.random() < 0.6):
        name = rng.choice(_COLLECTIONS)
        return [GROWING, name], [*rng.choices(_TYPES[name].adds, k=3), "EVICT"]
    if profile is Profile.PAGES:
        # With TTLs, evictions and other types, pages have merge rules of their own.
        name = rng.choice(("hash", "zset") * 3 + ("set",))
        change, remove, *others = _TYPES[name].changes
        extra = rng.choice((change, *["DEL"] * 4, *others))
        return [name], [_TYPES[name].adds[-1], change, change, remove, extra]
    names = rng.choices([*_TYPES, "text", "counter"], k=rng.choice((1, 1, 2)))
    forms, optional = ["EVICT"] * has_evictions, ["DEL", _RENEW, _RENEW, "PERSIST"]
    for name in names:
        forms += rng.choices(_TYPES[name].adds, k=2)
        optional += _TYPES[name].changes + _TYPES[name].expiring * 2
    return sorted({*names}), forms + [one for one in optional if rng.random() < 0.5]


def _draw_phases(
    rng: Random, profile: Profile, faults: Collection[str]
) -> Iterator[Phase]:
    # Either the sides shift, or they mostly stay while nodes restart.
    stays = rng.random() < (0.6 if profile is Profile.FORGETTING else 0.15)
    shifts, restarts = (0.2, 0.35) if stays else (1, rng.choice((0, 0, 0.05)))
    crashes = 0.5 * (rng.random() < (0.5 if profile is Profile.FORGETTING else 0.2))
    crashes *= "crash" in faults
    restarts *= "restart" in faults
    yield Phase()
    if profile is Profile.EVICTION and "partition" in faults and rng.random() < 0.6:
        # Each pair meets once, with versions that the third replica knows in part.
        for pair in rng.sample(_PAIRS, len(_PAIRS)):
            yield from (Phase(pair), Phase(_APART))
        return
    # A value with pages needs two replicas that share its tree.
    choices = _PAIRS if profile is Profile.PAGES else _SIDES
    sides, down = Phase().sides, None
    for number in range(PHASES - 1):
        if "partition" in faults and (not number or rng.random() < shifts):
            sides = rng.choice([s for s in choices if s != sides])
        if down is None and rng.random() < crashes:
            down = rng.choice(REPLICAS)
        elif rng.random() < 0.2:
            down = None
        left = [tuple(at for at in side if at != down) for side in sides]
        again = [at for at in REPLICAS if at != down and rng.random() < restarts]
        yield Phase(tuple(filter(None, left)), tuple(again))


def _draw_steps(
    rng: Random, keys: list[_Key], phases: Iterator[Phase], proxy_site: int | None
) -> Iterator[Step]:
    numbers = count(1)
    for index, phase in enumerate(phases):
        yield phase
        nodes = phase.running + [PROXY] * (proxy_site in phase.running)
        age_s = 0.0
        for pause_s in 0, rng.choice((0, FAILOVER_S)), 0, rng.choice((0, 3)):
            n, commands = next(numbers), []
            for offset, key in enumerate(keys, n):
                if index not in key.phases or rng.random() >= key.share:
                    continue
                old = [f"{c}{n - i}" for i in rng.sample(range(1, 6), 2) for c in "abc"]
                text = rng.choice(key.forms).format(
                    n=n, f=rng.choice("xy"), t=rng.choice(_TTLS_S), old=" ".join(old)
                )
                # Rotate the nodes, so that nearly every side writes in every phase.
                at = (
                    nodes[offset % len(nodes)]
                    if GROWING in key.name
                    else rng.choice(nodes)
                )
                if text == "EVICT" and index not in key.evicted_in:
                    text = key.forms[0].format(n=n)
                if age_s >= FAILOVER_S or not text.startswith(_AT_ONE_PRIMARY):
                    commands.append(_command(at, key.name, text))
            yield Round(tuple(commands), pause_s)
            age_s += pause_s
