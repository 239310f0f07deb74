"""Ways to break a rule that does harm only if a crash or a step comes at one moment."""

from __future__ import annotations

from tests.simulation.mutation import Mutation

PROMISES = (
    Mutation(
        "R55",
        "a commit clears the journal although later promises are owed",
        (
            (
                "            if self._journal is not None:\n"
                "                self._journal.clear()\n        return True",
                "        if self._journal is not None:\n"
                "            self._journal.clear()\n        return True",
            ),
        ),
        early=True,
    ),
    Mutation(
        "R52",
        "a long step misses what another long step has written",
        (("other.view.ordering(keys)", "pass"),),
    ),
    Mutation(
        "R53",
        "a vote leaves before its watermark is durable",
        (
            (
                "if committer.stored.watermark != replica.watermark:",
                "committer.kick()\n        if False:",
            ),
        ),
        majority=True,
    ),
    Mutation(
        "R8",
        "a push is acknowledged before its commit",
        (
            (
                "on_applied()\n        try:\n            await stored",
                "on_applied()\n        try:\n            stored.addErrback(repr)",
            ),
            (
                "restrict(replica.durable.vv, sorted(",
                "restrict(replica.applied.vv, sorted(",
            ),
        ),
    ),
    Mutation(
        "R12",
        "a node reports writes before their commit",
        (("    vv=dict(durable.vv),", "    vv=dict(replica.applied.vv),"),),
    ),
)
