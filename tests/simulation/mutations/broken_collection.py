"""Faults of garbage collection and pages that comparisons with a control showed."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R47",
        "the split of a page drops its removed increments",
        "parts[path(name)[depth]].history.removed[name] = record",
        "pass",
        "tests.protocol.test_pages.RootTests.test_a_removed_increment_stays_removed",
    ),
    Mutation(
        "R46",
        "a new filter of evicted keys replaces the stored one",
        "bytearray(self._replica.forgotten or size)",
        "bytearray(size)",
        "tests.protocol.test_absent_versions.EvictedTests."
        "test_filter_survives_a_restart",
    ),
    Mutation(
        "R45",
        "orphaned rows go as soon as they are stable themselves",
        "leq(found_at, stable) and all",
        "all",
        "tests.simulation.control.test_comparison.ComparisonTests."
        "test_evicted_list_returns_in_two_steps",
    ),
    Mutation(
        "R47",
        "an increment in a page counts as no addition",
        "page.add(name, amount))",
        "page.add(name, amount), adds=False)",
        "tests.resp.test_crdts.ConflictTests.test_each_row_in_pages",
    ),
    Mutation(
        "R45",
        "the later rows of a lane that has returned wait for no member",
        "join(*[one.upto for one in heads]), unused",
        "EMPTY, unused",
        "tests.simulation.control.test_comparison.ComparisonTests."
        "test_evicted_list_returns_in_two_steps",
    ),
    Mutation(
        "R46",
        "the SQL drops the pasts beside a freed value",
        " OR substr(value, 1, 1) = x'{FREED.hex()}')",
        ")",
        "tests.protocol.test_absent_versions.ExpiredTests."
        "test_overwritten_with_a_slow_clock",
    ),
    Mutation(
        "R46",
        "clients see a freed value that a sibling has replaced",
        "in _originals(siblings).items() if",
        "in zip(siblings, siblings) if",
        "tests.protocol.test_absent_versions.ExpiredTests.test_renewal_is_no_conflict",
    ),
    Mutation(
        "R47",
        "waiting commands drop each other's summaries",
        "WANTED_US * other.was_wanted",
        "0",
        "tests.resp.test_pages.HeadTests.test_summaries_without_room",
    ),
    Mutation(
        "R15",
        "a proxy's data is gone before its version vector says so",
        "self._freeze_reads()",
        "pass",
        "tests.storage.sqlite.test_store.PublicationTests."
        "test_data_is_dropped_when_that_is_published",
    ),
)
