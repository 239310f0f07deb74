"""Runs written histories of a head office and one shop."""

from __future__ import annotations

from twisted_kvs.simulation.histories import Plan, run
from twisted_kvs.simulation.knobs import LINK_KNOBS
from twisted_kvs.simulation.notation import parse
from twisted_kvs.simulation.simulation import Simulation


def play(
    history: str, *, nodes: int = 1, tiny: bool = False, seed: int = 0
) -> Simulation:
    """
    Run a history of one shop, and settle.

    :param nodes: how many the shop has.
    :param tiny: whether a few small keys take the paths of many large ones.
    """
    knobs = ("graves_min", 1), *(LINK_KNOBS.items() if tiny else ())
    operations = parse(f"settle; {history}")
    shop = Plan(seed=seed + 1, nodes=nodes, k=nodes, knobs=knobs, history=())
    return run(
        Plan(seed=seed, nodes=1, k=1, knobs=knobs, shops=(shop,), history=operations)
    )
