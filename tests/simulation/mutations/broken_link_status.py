"""Ways to make the status of a link untrue."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_CLOCKS = "tests.links.test_wrong_clocks.WrongClockTests"
_STATUS = "tests.links.test_status"
_REPORTS = "tests.links.test_reports"
_SHARED = "tests.links.test_shared_files.SharedFileTests"

MUTATIONS = (
    Mutation(
        "links",
        "a count that lacks forgotten deletes is shown as exact",
        "page.reset and bool(self.since)",
        "False",
        "tests.simulation.test_links.StatusTests.test_a_forgotten_delete_during_a_cut",
    ),
    Mutation(
        "links",
        "the shop shows an idle rule as live during an import",
        "pauses = self._answer_of(self.office).pauses",
        "pauses = []",
        "tests.simulation.test_links.StatusTests.test_a_killed_import",
    ),
    Mutation(
        "links",
        "a large value does not wait while its first part travels",
        "batch.progress.since\n        self._count_waiting()",
        "batch.progress.since",
        "tests.simulation.test_links.StatusTests.test_a_large_value_under_way",
    ),
    Mutation(
        "links",
        "a page that has waited behind an upload counts as the latest",
        "self._polled_at + READ_S - now",
        "0",
        "tests.simulation.test_links.LineTests.test_sales_on_a_slow_line",
    ),
    Mutation(
        "links",
        "a shop learns how many keys any prefix has",
        "if link and one.rule in link.rules()]",
        "if link]",
        f"{_REPORTS}.LimitTests.test_only_its_own_rules_are_counted",
    ),
    Mutation(
        "links",
        "a call keeps the expiry times of head office",
        "moved(call, ahead_us)",
        "call",
        f"{_CLOCKS}.test_whole_values_and_patches",
    ),
    Mutation(
        "links",
        "an answer keeps the expiry times of the shop",
        "moved(answer, -ahead_us)",
        "answer",
        f"{_CLOCKS}.test_whole_values_and_patches",
    ),
    Mutation(
        "links",
        "a feed keeps the expiry times of the shop",
        "moved(await pages.read(), -self.offset.ahead_us)",
        "await pages.read()",
        f"{_CLOCKS}.test_whole_values_and_patches",
    ),
    Mutation(
        "links",
        "a digest has the expiry times of the shop",
        "moved_time(expires, -self.ahead_us)",
        "expires",
        f"{_CLOCKS}.test_whole_values_and_patches",
    ),
    Mutation(
        "links",
        "a choice deletes the sales of another shop with the same file",
        'if self._answer_of(self.office).others == "none":',
        "if True:",
        f"{_SHARED}.test_a_choice_before_the_first_shop_reports_again",
    ),
)
