"""Ways to break the rule for long steps (R52)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation


def _broken(says: str, old: str, new: str, test: str = "") -> Mutation:
    named = test and f"tests.resp.test_long_steps.{test}"
    return Mutation("R52", says, ((old, new),), test=named)


LONG_STEPS = (
    Mutation(
        "R52",
        "the commands behind a long step are dropped if their client has closed",
        (("return self._outlived_pause or", "return self.client.input_ended or"),),
        test="tests.resp.test_closed_connections.SlowCommandTests"
        ".test_rest_of_the_pipeline",
    ),
    _broken(
        "a staged batch waits for the next round of gossip",
        "ensureDeferred(self._announce(name))",
        "pass",
        "SiteTests.test_stage_is_announced",
    ),
    _broken(
        "a node reports what its long step has not seen",
        "return reduce(meet, views, self.durable.vv) if views else None",
        "return None",
    ),
    _broken(
        "short steps write the keys of a long one",
        "if any(step.view.holds(key) for step in self.running):",
        "if False:",
        "LockTests.test_writers_wait",
    ),
    _broken(
        "KEYS in a long step locks no future keys",
        "self._patterns[name] = matches",
        "pass",
        "LockTests.test_writers_wait",
    ),
    _broken(
        "a long step sees later writes",
        "self._former[key] = before",
        "pass",
        "SnapshotTests.test_read",
    ),
    _broken(
        "a view moves on although a locked key has changed",
        "self.is_behind = self.is_behind or self.holds(key)",
        "pass",
        "SnapshotTests.test_plain_http_write",
    ),
    _broken(
        "a view moves on over a change that it has hidden from its step",
        "self.is_behind |= self.locks and key in self._former",
        "pass",
        "SiteTests.test_write_during_another_stage",
    ),
    _broken(
        "a long step is concurrent with another step",
        "return key in self._ordered",
        "return False",
        "SnapshotTests.test_behind_and_overtaken",
    ),
    _broken(
        "two long steps write each other's keys",
        "if any(any(map(other.view.holds, keys)) for other in others):",
        "if False:",
        "LaneTests.test_long_writer_waits",
    ),
    _broken(
        "a staged batch is acknowledged without a copy",
        "return self._copied(answer, batch) if is_staged else answer",
        "return answer",
        "FaultTests.test_reply_waits_for_a_copy",
    ),
)
