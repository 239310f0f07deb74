"""Ways to break the journal of early answers, and what follows a crash (R55)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

MUTATIONS = (
    Mutation(
        "R55",
        "a start ignores the journal",
        "_recover(self._storage, self._replica)",
        "[]",
        History(
            "advance milliseconds=2000; "
            "ambush event='journal' nth=1 how='crash' milliseconds=0 offset=0; "
            "witness draw=1; recover milliseconds=0",
            commit_ms=500,
        ),
    ),
    Mutation(
        "R55",
        "the payload of an early answer names its write",
        "payload=accepted.request.payload,",
        "payload=accepted.request.payload._replace(vector=early),",
        History(
            "advance milliseconds=2000; witness draw=1; advance milliseconds=500",
            commit_ms=500,
        ),
    ),
    Mutation(
        "R55",
        "only gossip commits promised writes",
        "callLater(self._delay_s, self._commit_now)",
        "callLater(60, self._commit_now)",
        "tests.resp.test_early_answers.HealthyTests."
        "test_committed_and_pushed_within_the_window",
    ),
    Mutation(
        "R55",
        "a read ignores that its replica lacks early writes",
        "not seen or leq(seen, self._visible_vv(site))",
        "True",
        History(
            "advance milliseconds=2000; "
            "ambush event='journal' nth=2 how='crash' milliseconds=4000 offset=0; "
            "witness draw=1; recover milliseconds=0",
            nodes=3,
            k=3,
            commit_ms=500,
        ),
    ),
    Mutation(
        "R55",
        "connections stay open after a loss",
        "open_session(self._abort_all)",
        "open_session(lambda: None)",
        History(
            "advance milliseconds=2000; "
            "ambush event='journal' nth=2 how='power-cut' milliseconds=4000 offset=0; "
            "witness draw=1; recover milliseconds=0",
            nodes=3,
            k=3,
            commit_ms=500,
        ),
    ),
    Mutation(
        "R55",
        "commands go on without early writes that cannot be committed",
        "            raise result.error\n        self._unsettled.mark_settled(seen)",
        "            return\n        self._unsettled.mark_settled(seen)",
        "tests.protocol.test_early_answers.FullDiskTests.test_reads_that_settle",
    ),
    Mutation(
        "R55",
        "the journal keeps deleted values",
        "        if self._used_bytes:\n",
        "        if False:\n",
        "tests.storage.sqlite.test_files.ErasureTests.test_early_answers",
    ),
    Mutation(
        "R55",
        "steady early answers keep a deleted value in the journal",
        "if is_old or journal.size",
        "if journal.size",
        "tests.protocol.test_early_answers.JournalTests.test_steady_answers",
    ),
)
