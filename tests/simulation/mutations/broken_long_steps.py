"""Ways to break the rule for long steps (R52)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_SLOW_SCRIPTS = "tests.resp.test_slow_scripts"

MUTATIONS = (
    Mutation(
        "R52",
        "a slow script runs again for a client that has timed out",
        "if any(not caller or other != caller for other in slow):",
        "if False:",
        f"{_SLOW_SCRIPTS}.RefusalTests.test_client_that_has_timed_out",
    ),
    Mutation(
        "R52",
        "a node's retry of a slow script gets BUSY",
        "if any(not caller or other != caller for other in slow):",
        "if slow:",
        f"{_SLOW_SCRIPTS}.OwnCallTests.test_retry_of_a_node",
    ),
    Mutation(
        "R52",
        "an equal call does not wait for a running script",
        "if is_long and not self.runs:",
        "if False:",
        f"{_SLOW_SCRIPTS}.RefusalTests.test_all_commands",
    ),
    Mutation(
        "R52",
        "a call that has waited in a pipeline runs after the slow one",
        "slow.append(last_caller)",
        "pass",
        f"{_SLOW_SCRIPTS}.WaitingTests.test_behind_a_locked_key",
    ),
    Mutation(
        "R52",
        "a staged batch waits for the next round of gossip",
        "ensureDeferred(self._announce(name))",
        "pass",
        "tests.resp.test_long_steps.SiteTests.test_stage_is_announced",
    ),
    Mutation(
        "R52",
        "a node reports what its long step has not seen",
        "return reduce(meet, vectors, self.durable.vv) if vectors else None",
        "return None",
        History("advance milliseconds=2000; delete_during_long_step node=n0"),
    ),
    Mutation(
        "R52",
        "short steps write the keys of a long one",
        "if any(step.snapshot.holds(key) for step in self.running):",
        "if False:",
        "tests.resp.test_long_steps.LockTests.test_writers_wait",
    ),
    Mutation(
        "R52",
        "KEYS in a long step locks no future keys",
        "self._patterns[name] = matches",
        "pass",
        "tests.resp.test_long_steps.LockTests.test_writers_wait",
    ),
    Mutation(
        "R52",
        "a long step sees later writes",
        "self._former[key] = before",
        "pass",
        "tests.resp.test_long_steps.SnapshotTests.test_read",
    ),
    Mutation(
        "R52",
        "a view moves on although a locked key has changed",
        "self.is_behind = self.is_behind or self.holds(key)",
        "pass",
        "tests.resp.test_long_steps.SnapshotTests.test_plain_http_write",
    ),
    Mutation(
        "R52",
        "a long step is concurrent with another step",
        "return key in self._written_by_steps",
        "return False",
        "tests.resp.test_long_steps.SnapshotTests.test_behind_and_overtaken",
    ),
    Mutation(
        "R52",
        "two long steps write each other's keys",
        "if any(any(map(other.snapshot.holds, keys)) for other in others):",
        "if False:",
        "tests.resp.test_long_steps.LaneTests.test_long_writer_waits",
    ),
    Mutation(
        "R52",
        "a staged batch is acknowledged without a copy",
        "return self._staged_copies.wait(answer, batch) if is_staged else answer",
        "return answer",
        "tests.resp.test_long_steps.FaultTests.test_reply_waits_for_a_copy",
    ),
)
