"""Ways to break a rule that does harm only if a crash or a step comes at one moment."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

MUTATIONS = (
    Mutation(
        "R55",
        "a commit clears the journal although later promises are owed",
        "            if self._journal is not None:\n"
        "                self._journal.release()\n"
        "        return True",
        "        if self._journal is not None:\n"
        "            self._journal.release()\n"
        "        return True",
        History(
            "advance milliseconds=2000; race apart=False; "
            "slow node=n0 delay_ms=50; race draw=1 apart=False",
            commit_ms=5,
            knobs=(("storage.sqlite.tables.memtable.SMALL_ROWS", 1),),
        ),
    ),
    Mutation(
        "R53",
        "a vote leaves before its watermark is durable",
        "if committer.stored.watermark != replica.watermark:",
        "committer.kick()\n        if False:",
        "tests.resp.test_majority_keys.PrimaryTests.test_vote_is_kept",
    ),
    Mutation(
        "R8",
        "a push is acknowledged before its commit",
        "on_applied()\n        try:\n            await stored",
        "on_applied()\n        try:\n            stored.addErrback(repr)",
        History("slow node=n1 delay_ms=900; put node=n0; advance milliseconds=200"),
        also=(
            (
                "restrict(replica.durable.vv, sorted(",
                "restrict(replica.applied.vv, sorted(",
            ),
        ),
    ),
    Mutation(
        "R12",
        "a node reports writes before their commit",
        "    vv=durable.vv,",
        "    vv=dict(replica.applied.vv),",
        History(
            "slow node=n1 delay_ms=900; put node=n0; advance milliseconds=700; "
            "put node=n0; advance milliseconds=700"
        ),
    ),
    Mutation(
        "R53",
        "a witness votes without raising its watermark",
        "if not leq(request.upto, mark.vv):",
        "if not (request.witness or leq(request.upto, mark.vv)):",
        "tests.resp.test_majority_keys.PartitionTests.test_witness_without_data",
    ),
    Mutation(
        "R53",
        "a round names the present state as what its requests have seen",
        "base=next(iter(self.open)).base if self.open else durable.vv,",
        "base=durable.vv,",
        "tests.resp.test_majority_keys.PrimaryTests.test_read_from_before_the_heal",
    ),
    Mutation(
        "R38",
        "a primary consents to a takeover before its last write is on disk",
        "self.last_decision = self._replica.last_commit",
        "self.last_decision = self._replica.durable_commit",
        "tests.requests.routing.test_policy.RaceTests.test_resignation_during_a_commit",
    ),
)
