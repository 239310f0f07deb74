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
        "R52",
        "a long step misses what another long step has written",
        "other.snapshot.ordering(keys)",
        "pass",
        "tests.resp.test_long_steps.LaneTests.test_overtaken_by_a_long_step",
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
        "R55",
        "a node forgets the early answers that came while it settled others",
        "if leq(self.vector, seen):",
        "if leq(seen, self.vector):",
        "tests.resp.test_early_answers.HealthyTests."
        "test_early_answer_while_others_settle",
    ),
    Mutation(
        "R52",
        "a long step does not lock a missing key",
        "if self.locks and key[0] != ROWS:",
        "if self.locks and siblings and key[0] != ROWS:",
        "tests.resp.test_long_steps.LockTests.test_writers_wait",
    ),
    Mutation(
        "R52",
        "a second change of a key shows the first one to a long step",
        "if not self.is_void and key not in self._former:",
        "if not self.is_void:",
        "tests.resp.test_long_steps.SnapshotTests.test_key_changes_twice",
    ),
    Mutation(
        "R38",
        "a primary consents to a takeover before its last write is on disk",
        "self.last_decision = self._replica.last_commit",
        "self.last_decision = self._replica.durable_commit",
        "tests.requests.routing.test_policy.RaceTests.test_resignation_during_a_commit",
    ),
)
