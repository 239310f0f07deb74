"""Ways to let one wrong clock end a TTL, or bring a value back (R2, R27, R32)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_CASES = "tests.protocol.test_wrong_clocks"

MUTATIONS = (
    Mutation(
        "R27",
        "a node goes by its own clock",
        "self._runtime.wall_clock.heard(peer, header.wall_us, asked_at)",
        "pass",
        History(
            "advance milliseconds=2500; advance milliseconds=2500; "
            "skew node=n0 seconds=3600; "
            "put node=n0"
        ),
    ),
    Mutation(
        "R27",
        "a late message counts as a wrong clock",
        "wall_us - asked_at * 1e6",
        "wall_us - self._now() * 1e6",
        f"{_CASES}.MedianTests.test_late_messages_are_no_wrong_clock",
    ),
    Mutation(
        "R27",
        "half of the clocks correct the others",
        "(len(offsets) + 1) // 2 + 1",
        "max((len(offsets) + 1) // 2, 1)",
        f"{_CASES}.MedianTests.test_no_majority",
    ),
    Mutation(
        "R27",
        "a node keeps the old time of a peer whose clock was set",
        "if least <= old_most and old_least <= most:",
        "if True:",
        f"{_CASES}.MedianTests.test_all_clocks_are_set",
    ),
    Mutation(
        "R27",
        "the clocks of removed members count",
        "if not all(map(self._peers().__contains__, self._offsets)):",
        "if False:",
        f"{_CASES}.MedianTests.test_removed_members_do_not_count",
    ),
    Mutation(
        "R27",
        "an answer counts a TTL from the timestamp",
        "executed.ts - executed.ahead_us",
        "executed.ts",
        f"{_CASES}.HttpTests.test_ttl_and_timestamp",
    ),
    Mutation(
        "R63",
        "a stamp beyond the TTL begins a new count",
        "min(share.last, other.expires() - 1)",
        "share.last",
        f"{_CASES}.TtlTests.test_both_sides_increment_a_field",
    ),
    Mutation(
        "R32",
        "a timestamp beyond the TTL ends a sibling",
        "at = min(at, lifetime.expires - 1)",
        "pass",
        f"{_CASES}.TtlTests.test_both_sides_change_a_hash",
    ),
    Mutation(
        "R2",
        "a timestamp is the median of the clocks",
        "wall_us + self.editor.clock_ahead_us",
        "wall_us",
        f"{_CASES}.HttpTests.test_ttl_and_timestamp",
    ),
    Mutation(
        "R2",
        "a stamp is the median of the clocks",
        "wall_us + clock.ahead_us",
        "wall_us",
        f"{_CASES}.TtlTests.test_timestamps_of_fields_stay_wall_clocks",
    ),
    Mutation(
        "R2",
        "an HTTP write is dated after the value that it replaces",
        "first.waits and not first.transfer_s",
        "True",
        f"{_CASES}.HttpTests.test_ttl_and_timestamp",
    ),
    Mutation(
        "R2",
        "a Redis write is dated before the value that it replaces",
        "ts < old.ts <= wall_us + CLOCK_SLACK_US",
        "False",
        f"{_CASES}.ReplacedValueTests.test_as_with_right_clocks",
    ),
    Mutation(
        "R2",
        "a write follows any timestamp from the future",
        "old.ts <= wall_us + CLOCK_SLACK_US and",
        "old.ts and",
        f"{_CASES}.ReplacedValueTests.test_a_fast_clock_does_not_decide_later_conflicts",
    ),
)
