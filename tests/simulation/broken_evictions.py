"""Ways to break eviction (R45)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation

_TESTS = "tests.eviction.test_replicas."


def _broken(says: str, old: str, new: str, test: str = "") -> Mutation:
    named = test and _TESTS + test
    return Mutation("R45", says, ((old, new),), test=named, evictions=True)


EVICTIONS = (
    _broken(
        "an eviction is dated like a delete",
        "below, tuple(sorted(evicted))",
        "wall_us, ()",
    ),
    _broken("an eviction does not name its value", "tuple(sorted(evicted))", "()"),
    _broken(
        "compaction forgets the pasts beside an eviction",
        "awaited or has_eviction(siblings)",
        "awaited",
    ),
    _broken(
        "a lone seal is dropped without raising the floor",
        "checked, self._floor = upto, join(self._floor, upto)",
        "checked = upto",
    ),
    _broken(
        "two evictions of one value cancel each other",
        " and gone not in v.evicted",
        "",
        "SlowClockTests.test_two_evictions",
    ),
    _broken(
        "only one replica seals an eviction that came after compaction",
        "compaction.is_in_doubt(before) and self.may_seal",
        "False",
        "SlowClockTests.test_past_is_gone_at_one_replica",
    ),
    _broken(
        "an eviction seals a value that some member lacks",
        " and leq(shown.upto, stable)",
        "",
    ),
    _broken(
        "an eviction of a stable value depends on clocks",
        "return (key, None, 0), SEAL_TS, ()",
        "return (key, None, 0), below, ()",
        "PartitionTests.test_concurrent_write_wins",
    ),
    _broken(
        "a CRDT is evicted like a plain value",
        "if has_crdt(siblings):\n        # Otherwise",
        "if False:\n        # Otherwise",
        "PartitionTests.test_no_older_value",
    ),
    _broken(
        "an eviction replaces missing writes",
        "leq(replica.writers.second.upto, join(past, vv))",
        "True",
        "PartitionTests.test_missing_write_of_the_key",
    ),
    _broken(
        "the tombstones of a cache wait for absent members",
        "absent = self._bypass()",
        "absent = frozenset()",
        "PartitionTests.test_space_is_bounded",
    ),
    _broken(
        "the writes of a bypassed member stay",
        "            bypass=self.bypass,\n",
        "",
        "PartitionTests.test_no_older_value_after_a_long_time",
    ),
    _broken(
        "a bypassed member sends its outdated values",
        "if self.replica_set.bypassed_by():",
        "if False:",
        "PartitionTests.test_no_older_value_for_a_moment",
    ),
    _broken(
        "a bypassed member catches up while it has outdated values",
        "if replica_set.bypassed_by():",
        "if False:",
        "PartitionTests.test_no_older_value_for_a_moment",
    ),
    _broken(
        "DEL of an evicted key writes nothing",
        "evicts and may_be_evicted(store_view.siblings(key))",
        "False",
        "PartitionTests.test_delete_after_eviction",
    ),
    _broken(
        "DEL of a deleted key writes another tombstone",
        "evicts and may_be_evicted(store_view.siblings(key))",
        "evicts and store_view.siblings(key)",
        "PartitionTests.test_second_delete",
    ),
    _broken(
        "LRU counts only the reads of its own node",
        "reads=sent.times",
        "reads={}",
        "SharedReadTests.test_reads_elsewhere",
    ),
    Mutation(
        "R45",
        "an eviction ranks below its oldest sibling",
        (
            (
                "return max(stamps, default=SEAL_TS)",
                "return min(stamps, default=SEAL_TS)",
            ),
        ),
        evictions=True,
    ),
)
