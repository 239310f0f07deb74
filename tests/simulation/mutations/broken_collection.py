"""Faults of garbage collection and pages that comparisons with a control showed."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R47",
        "an increment in a page counts as no addition",
        "page.add(name, amount))",
        "page.add(name, amount), adds=False)",
        "tests.resp.test_crdts.ConflictTests.test_each_row_in_pages",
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
)
