"""Ways to let an import lose, repeat or revive what a link has moved."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_EMPTY = "tests.links.test_imports.EmptyOfficeTests"
_RUNNING = "tests.links.test_imports.RunningOfficeTests"

MUTATIONS = (
    Mutation(
        "links",
        "a rule ignores the pause of a restore",
        "raise Paused(why)",
        "pass",
        f"{_EMPTY}.test_orders_wait_for_the_long_list",
    ),
    Mutation(
        "links",
        "a call that began before a restore writes during it",
        "only_if = only_if and (*only_if, self._fence)",
        "pass",
        f"{_RUNNING}.test_call_in_flight",
    ),
    Mutation(
        "links",
        "a restore replaces a list, and keeps the records of its queues",
        "await self._clear_records(writes)",
        "pass",
        f"{_RUNNING}.test_prefix_with_delivered_jobs",
    ),
    Mutation(
        "links",
        "a restored record lets a batch into a list that still has it",
        "if has_moved and _is_target(write.key):",
        "if False:",
        f"{_RUNNING}.test_unconfirmed_batch_and_no_list_in_the_backup",
    ),
)
