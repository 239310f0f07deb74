"""Ways to break the rule for client-side caching (R51)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R51",
        "a read is taken to have seen every later page",
        "leq(changes.seen, read)",
        "leq(read, changes.seen)",
        "tests.resp.test_tracking.ClusterTests.test_a_change_before_the_reply",
    ),
    Mutation(
        "R51",
        "a change between a read and its reply is forgotten",
        "islice(reversed(self._recent_changes), count)",
        "islice(reversed(self._recent_changes), 0)",
        "tests.resp.test_tracking.ClusterTests.test_a_change_before_the_reply",
    ),
    Mutation(
        "R51",
        "a read need not see what the feed has passed",
        "session.past.learn(Payload(self._seen, 0))",
        "pass",
        "tests.resp.test_tracking.ClusterTests.test_a_primary_behind_the_feed",
    ),
    Mutation(
        "R51",
        "a stale reply may be cached",
        "running.is_fresh &= result.fresh",
        "pass",
        "tests.resp.test_tracking.ClusterTests.test_a_lost_replica",
    ),
    Mutation(
        "R51",
        "a silent feed is trusted",
        "if reported is None or not leq(session",
        "if reported is not None and not leq(session",
        "tests.resp.test_tracking.ClusterTests.test_a_lost_replica",
    ),
    Mutation(
        "R51",
        "a feed that lacks what clients have read is trusted",
        "leq(session.past.without_lost(expected), reported)",
        "leq(EMPTY, reported)",
        "tests.resp.test_tracking.ClusterTests.test_a_feed_that_is_behind",
    ),
)
