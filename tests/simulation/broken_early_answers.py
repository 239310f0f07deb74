"""Ways to break the rule for early answers (R55)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation


def _broken(says: str, old: str, new: str, test: str) -> Mutation:
    named = f"tests.resp.test_early_answers.{test}"
    return Mutation("R55", says, ((old, new),), test=named)


EARLY_ANSWERS = (
    Mutation(
        "R55",
        "the rows of a deleted list count for the cap until its commit",
        (("self._evictor.before_early_answer(accepted.values)", "pass"),),
        test="tests.resp.test_early_answers_together.CapTests",
    ),
    _broken(
        "a rollback drops promised writes",
        ", self.early.rolled_back)",
        ")",
        "FaultTests.test_full_disk",
    ),
    _broken(
        "the journal lacks pushed writes",
        "self._commits.pushed(version)",
        "self._commits.count_expired(0)",
        "FaultTests.test_kill_after_a_push",
    ),
    _broken(
        "a state is promised that the journal cannot restore",
        "self.window_s and replica.is_replayable",
        "self.window_s",
        "FallbackTests.test_after_a_delta",
    ),
    _broken(
        "early answers go on behind a slow disk",
        "now - owed[0].since > self.window_s",
        "False",
        "FallbackTests.test_slow_disk",
    ),
    _broken(
        "an id is answered early",
        "view.makes_ids = True",
        "pass",
        "FallbackTests.test_ids",
    ),
    _broken(
        "a new primary serves clients whose writes it lacks",
        "not seen or leq(seen, self._showable(site))",
        "True",
        "FaultTests.test_failover",
    ),
    _broken(
        "idle clients do not learn of a loss",
        "self.unsettled.beat()",
        "pass",
        "FaultTests.test_idle_client",
    ),
    _broken(
        "a journaled write is refused as not written",
        "MayBeStored(SLOW_DISK) if stays else ",
        "",
        "FaultTests.test_http_write_in_the_journal",
    ),
    _broken(
        "gossip hides early answers from bounded staleness",
        "answer = replace(answer, early=promised)",
        "pass",
        "HealthyTests.test_bounded_staleness",
    ),
    _broken(
        "a subscriber misses early writes",
        "self._unsettled.add(publish.early)",
        "pass",
        "HealthyTests.test_subscriber",
    ),
    _broken(
        "a worker of another site is served early",
        "site_of(ticket.node) != site for",
        "False for",
        "HealthyTests.test_worker_at_another_site",
    ),
    Mutation(
        "R55",
        "an export begins before the commit of early writes",
        (("any(catch_up(client, prefix) for", "any(True for"),),
        test="tests.client.test_backup.EarlyAnswerTests.test_moved_job",
    ),
    Mutation(
        "R55",
        "the feed hides that early writes cannot be committed",
        (("committer.full and committer.early.owed", "False"),),
        test="tests.client.test_backup.EarlyAnswerTests.test_full_disk",
    ),
)
