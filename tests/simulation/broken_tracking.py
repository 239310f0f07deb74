"""Ways to break the rule for client-side caching (R51)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation


def _broken(says: str, old: str, new: str, test: str = "") -> Mutation:
    test = test and f"tests.resp.test_tracking.ClusterTests.{test}"
    return Mutation("R51", says, ((old, new),), test=test)


TRACKING = (
    _broken(
        "a read is taken to have seen every later page",
        "leq(page.seen, read)",
        "leq(read, page.seen)",
    ),
    _broken(
        "a change between a read and its reply is forgotten",
        "islice(reversed(self._pages), count)",
        "islice(reversed(self._pages), 0)",
        "test_a_change_before_the_reply",
    ),
    _broken(
        "a read need not see what the feed has passed",
        "session.learn(Payload(self._seen, 0))",
        "pass",
        "test_a_primary_behind_the_feed",
    ),
    _broken(
        "a stale reply may be cached",
        "running.is_fresh &= result.fresh",
        "pass",
        "test_a_lost_replica",
    ),
    _broken(
        "a silent feed is trusted",
        "if done is None or not leq(session",
        "if done is not None and not leq(session",
        "test_a_lost_replica",
    ),
    _broken(
        "a feed that lacks what clients have read is trusted",
        "leq(session.without_lost(owed), done)",
        "leq(EMPTY, done)",
        "test_a_feed_that_is_behind",
    ),
)
