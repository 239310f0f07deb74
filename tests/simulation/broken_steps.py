"""
Ways to break the rules for Redis clients: their order, and renewals.

``python -m tests.simulation.mutations`` prints the checker that notices each.
"""

from __future__ import annotations

from tests.simulation.broken_merges import PROXY_REPORTS_CLOCK
from tests.simulation.mutation import Mutation

_STAYS = "stays = self.readonly and needs is Needs.READS"

STEPS = (
    Mutation(
        "R30",
        "reads stay at their node",
        ((_STAYS, "stays = needs is Needs.READS"),),
    ),
    Mutation(
        "R30",
        "blind writes stay at their node",
        ((_STAYS, "stays = needs not in (Needs.READS, Needs.DECISION)"),),
    ),
    Mutation(
        "R30",
        "the writes of a READONLY client stay at its node",
        ((_STAYS, "stays = self.readonly"),),
    ),
    Mutation(
        "R30",
        "a step does not see the earlier ones of its request",
        (("Keyspace(stock, edits, step.token)", "Keyspace(stock, {}, step.token)"),),
    ),
    Mutation(
        "R30",
        "WATCH misses that a key was created and deleted",
        (("if mark == _ABSENT or not version.is_seal", "if not version"),),
        is_rare=True,
    ),
    Mutation(
        "R31",
        "a renewal gets a new timestamp",
        (("stamp = renewed.get(key, ts) if renewed else ts", "stamp = ts"),),
    ),
    Mutation(
        "R31",
        "the shortest renewal wins",
        (
            (
                "return version.expires or COUNTER_MAX + 1, rank(version)",
                "return -(version.expires or COUNTER_MAX + 1), rank(version)",
            ),
        ),
    ),
    Mutation(
        "R31",
        "the past of a renewal exceeds VV",
        (("if derived and not leq(past, self._vv):", "if derived and not self._vv:"),),
    ),
    Mutation(
        "R31",
        "any node may renew a value, and a proxy reports its clock",
        (
            ("if not self._stock.may_renew(version):", "if not version:"),
            PROXY_REPORTS_CLOCK,
        ),
    ),
)
