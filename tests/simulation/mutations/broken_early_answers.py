"""Ways to break the rule for early answers (R55)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R55",
        "a rollback drops promised writes",
        ", self.early.rolled_back)",
        ")",
        "tests.resp.test_early_answers.FaultTests.test_full_disk",
    ),
    Mutation(
        "R55",
        "the journal lacks pushed writes",
        "self.commits.add_pushed_write(version)",
        "self.commits.set_expiry_cutoff(0)",
        "tests.resp.test_early_answers.FaultTests.test_kill_after_a_push",
    ),
    Mutation(
        "R55",
        "a state is promised that the journal cannot restore",
        "self.window_s and replica.is_replayable",
        "self.window_s",
        "tests.resp.test_early_answers.FallbackTests.test_after_a_delta",
    ),
    Mutation(
        "R55",
        "early answers go on behind a slow disk",
        "now - pending[0].since > self.window_s",
        "False",
        "tests.resp.test_early_answers.FallbackTests.test_slow_disk",
    ),
    Mutation(
        "R55",
        "an id is answered early",
        "context.makes_ids = True",
        "pass",
        "tests.resp.test_early_answers.FallbackTests.test_ids",
    ),
    Mutation(
        "R55",
        "a new primary serves clients whose writes it lacks",
        "not seen or leq(seen, self._visible_vv(site))",
        "True",
        "tests.resp.test_early_answers.FaultTests.test_failover",
    ),
    Mutation(
        "R55",
        "idle clients do not learn of a loss",
        "Worker(reading.settler.beat)",
        "Worker()",
        "tests.resp.test_early_answers.FaultTests.test_idle_client",
    ),
    Mutation(
        "R55",
        "a journaled write is refused as not written",
        "MayBeStored(SLOW_DISK) if may_be_stored else ",
        "",
        "tests.resp.test_early_answers.FaultTests.test_http_write_in_the_journal",
    ),
    Mutation(
        "R55",
        "gossip hides early answers from bounded staleness",
        "return replace(answer, early=early_vv) if early_vv else answer",
        "return answer",
        "tests.resp.test_early_answers.HealthyTests.test_bounded_staleness",
    ),
    Mutation(
        "R55",
        "a subscriber misses early writes",
        "self._settler.learn_message(publish)",
        "pass",
        "tests.resp.test_early_answers.HealthyTests.test_subscriber",
    ),
    Mutation(
        "R55",
        "the feed hides that early writes cannot be committed",
        "is_stale = self.committer.cannot_commit_acknowledged",
        "is_stale = False",
        "tests.resp.test_early_answers.FaultTests.test_feed_on_a_full_disk",
    ),
    Mutation(
        "R55",
        "the confirmation of a pop is lost with an early answer",
        "self._orphans.put(key, True)",
        "pass",
        "tests.resp.test_early_pops.ConfirmationTests.test_primary_is_killed",
    ),
    Mutation(
        "R55",
        "a confirmation waits for the commit of its pop",
        "is_same = not vector or order.first == order.of(home).first",
        "is_same = not vector",
        "tests.resp.test_early_pops.ConfirmationTests.test_hurried_stop",
    ),
    Mutation(
        "R55",
        "a read beside a late commit misses an early write",
        "key in changed or antichains.is_changing_all or antichains.is_pending(key)",
        "False",
        "tests.resp.test_early_pops.SlowDiskTests.test_reads",
    ),
    Mutation(
        "R55",
        "commands wait for a primary that only sends",
        "and unanswered_s < self.runtime.settings.dead_after_s",
        "",
        "tests.protocol.test_time_limits.DeafPrimaryTests.test_held_commands",
    ),
)
