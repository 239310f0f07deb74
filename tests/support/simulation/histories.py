"""
Generates histories: lists of operations, each a tuple of a name and small numbers.

``histories`` lets Hypothesis draw one, which it can shrink well.  ``seeded`` makes one
from a seed, and so reaches rare sequences that Hypothesis seldom draws.

Each history uses a random subset of the operations, because a uniform mixture dilutes
the rare sequences that matter (Groce et al., "Swarm testing", 2012).  A drawn history
also has a minimum length; otherwise Hypothesis would draw about five operations.
"""

from __future__ import annotations

import functools
import itertools
import random
from collections.abc import Callable, Sequence

from hypothesis import strategies as st
from hypothesis.strategies import DrawFn, SearchStrategy

Op = tuple[object, ...]
Ops = dict[str, tuple[Sequence[object], ...]]
"""The names of operations, each with the choices for its arguments, simplest first."""

NODE = range(5)
CLIENT = range(3)
KEY = range(3)
FEW = range(3)
MANY = range(9)
YES_NO = (True, False)
NOTHING: Op = ("nothing",)

# The operations of ``ReplicaWorld``: "put" is its method ``do_put``.
CLIENTS: Ops = {
    "put": (CLIENT, NODE, KEY),
    "write": (CLIENT, NODE, KEY),
    "get": (CLIENT, NODE, KEY),
    "forget": (CLIENT,),
    "skew": (NODE, (0, -1000, -10, 10, 1000)),
    "disk": (NODE, range(1, 3)),
}
"""Clients write and read, new clients come, clocks jump, and commits become durable."""
SYNCS: Ops = {"sync": (NODE, NODE)}
"""A node pulls all that it lacks from another node, without a fault."""
DELETES: Ops = {"delete": (CLIENT, NODE, KEY)}
COMPACTION: Ops = {"compact": (NODE, YES_NO), "round": (NODE,)}
"""A node removes the tombstones that all members have."""
MEMBERS: Ops = {"leave": (NODE,), "back": (NODE,), "view": (NODE, NODE, YES_NO)}
MESSAGES: Ops = {
    "push": (NODE, NODE, FEW, FEW),
    "ask": (NODE, NODE),
    "deliver": (MANY, range(2)),
    "drop": (MANY,),
}
"""Messages are sent, and then arrive in any order, several times, or never."""
RESTARTS: Ops = {"crash": (NODE, (0,)), "full": (NODE,), "room": ()}
"""A process is killed and keeps its disk, or a commit finds the disk full."""
LOSSES: Ops = {"crash": (NODE, FEW), "backup": (NODE,)}
"""A process is killed, and may return with a backup or an empty disk."""
ROLES: Ops = {
    "forward": (CLIENT, NODE, NODE, KEY),
    "hear": (NODE, NODE),
    "promote": (NODE,),
    "demote": (NODE,),
}
"""Proxies forward writes and become replicas, and replicas become proxies."""

# The operations of ``Simulation``, which runs whole nodes.
REQUESTS: Ops = {
    "put": (CLIENT, NODE, KEY),
    "get": (CLIENT, NODE, KEY),
    "concurrent_requests": (CLIENT, NODE, KEY),
    "forget": (CLIENT,),
    "advance": ((1, 3, 10, 50, 200, 700, 2500),),
}
CUTS: Ops = {"cut": (NODE, NODE, YES_NO), "partition": (range(32),), "heal": ()}
NOISE: Ops = {
    "noise": ((0, 5, 20, 50), (0, 10, 50), (0, 2, 20, 150), (0, 0, 10)),
    "slow": (NODE, (0, 20, 200)),
}
KILLS: Ops = {
    "kill": (NODE, (True,)),
    "start": (NODE,),
    "full": (NODE, YES_NO),
    "stop": (NODE,),
}
FAILOVERS: Ops = {"return_after_failover": (NODE,)}
"""A replica is away until a proxy has taken its place, and then returns."""
CLOCKS: Ops = {"skew": (NODE, (0, -7200, -1, 1, 3600))}


@functools.lru_cache(maxsize=256)
def _one_of(
    names: tuple[str, ...], *choices: tuple[Sequence[object], ...]
) -> SearchStrategy[Op]:
    """
    Draw one of these operations.

    All its arguments are one choice: Hypothesis takes longer for each than a replica
    takes to do what was drawn.
    """
    # So Hypothesis can shrink an operation to one that does nothing.
    able = [
        [(name, *arguments) for arguments in itertools.product(*how)]
        for name, how in zip(names, choices, strict=True)
    ]
    return st.one_of(st.just(NOTHING), *map(st.sampled_from, able))


def _merged(ops: Sequence[Ops]) -> Ops:
    return {name: how for one in ops for name, how in one.items()}


@st.composite
def histories(draw: DrawFn, always: Ops, *sometimes: Ops, size: int = 60) -> list[Op]:
    """
    Draw a history.

    :param always: operations that every history may have.
    :param sometimes: of these a random subset.
    :param size: at most so many operations, and before shrinking at least half of it.
    """
    rare = _merged(sometimes)
    able = dict(always)
    if rare:
        chosen = draw(st.sets(st.sampled_from(sorted(rare)), min_size=1))
        able |= {name: rare[name] for name in sorted(chosen)}
    op = _one_of(tuple(able), *able.values())
    drawn = draw(st.lists(op, min_size=size // 2, max_size=size))
    return [one for one in drawn if one != NOTHING]


def seeded(seed: int, always: Ops, *sometimes: Ops, size: int = 60) -> list[Op]:
    """Make the history of a seed; arguments as for ``histories``."""
    rng = random.Random(seed)
    rare = _merged(sometimes)
    able = dict(always)
    for name in rng.sample(sorted(rare), rng.randint(0, len(rare))):
        able[name] = rare[name]
    names = sorted(able)
    weights = [rng.choice((1, 1, 2, 4)) for _ in names]
    drawn = rng.choices(names, weights, k=rng.randint(size // 8, size))
    return [(name, *map(rng.choice, able[name])) for name in drawn]


def shrunk(history: list[Op], fails: Callable[[list[Op]], bool]) -> list[Op]:
    """Leave out operations as long as a history fails without them."""
    index = 0
    while index < len(history):
        less = history[:index] + history[index + 1 :]
        if fails(less):
            history = less
        else:
            index += 1
    return history
