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
        "an open feed shows the writes of an unfinished restore",
        "await unpaused(end.store, end.shop, end.rule)",
        "pass",
        f"{_RUNNING}.test_open_feed_shows_no_half_restored_prices",
    ),
    Mutation(
        "links",
        "a pause ends with a load that has only a part of a backup",
        "if self.is_whole and (self.is_pausing or self.import_id):",
        "if self.is_pausing:",
        f"{_EMPTY}.test_broken_off",
    ),
    Mutation(
        "links",
        "a restore from a file pauses only when it reaches the records",
        "self._import.pause_links(client)",
        "pass",
        f"{_EMPTY}.test_first_contact_during_a_file_of_0_8_0",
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
    Mutation(
        "links",
        "a backup hides that a queue has moved while its list was read",
        "lines += unsettled",
        "pass",
        f"{_RUNNING}.test_batch_that_arrives_during_the_export",
    ),
    Mutation(
        "links",
        "an import with --keep writes the lists and mirrors of links",
        "return not self._scope(key, linked)",
        "return True",
        "tests.links.test_imports.KeepTests.test_at_a_proxy",
    ),
    Mutation(
        "links",
        "an idle queue does not notice the end of a restore",
        "if is_later and not task.transfer.rule.is_mirror:",
        "if False:",
        f"{_RUNNING}.test_replaced_orders_are_counted",
    ),
    Mutation(
        "links",
        "the pause ends between two files of one import",
        "map(_not_live, lines) if is_continued else lines",
        "lines",
        "tests.links.test_imports.EmptyOfficeTests.test_pause_lasts_from_file_to_file",
    ),
)
