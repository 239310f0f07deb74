"""Ways to make the status of a link untrue."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_STATUS = "tests.links.test_status"
_REPORTS = "tests.links.test_reports"
_SHARED = "tests.links.test_shared_files.SharedFileTests"

MUTATIONS = (
    Mutation(
        "links",
        "a restart during a cut forgets the checkpoints",
        "kept = [] if is_replaced else",
        "kept = [] if True else",
        f"{_STATUS}.WaitingTests.test_a_restart_during_a_cut",
    ),
    Mutation(
        "links",
        "a report without positions leaves an old one to count from",
        "for one in old.positions if one.rule not in live]",
        "for one in old.positions]",
        f"{_STATUS}.SizeTests.test_no_count_from_an_old_position",
    ),
    Mutation(
        "links",
        "reports stay short for ever after a proxy has refused one",
        "if self.world.now() - self._report_refused_at > REFUSAL_S:",
        "if False:",
        f"{_STATUS}.SizeTests.test_reports_become_whole_again",
    ),
    Mutation(
        "links",
        "an incomplete count is shown as exact",
        "now - scan.caught_up_at > FRESH_S",
        "False",
        f"{_STATUS}.WaitingTests.test_the_limit",
    ),
    Mutation(
        "links",
        "a count that lacks forgotten deletes is shown as exact",
        "page.reset and bool(self.since)",
        "False",
        "tests.links.test_harsh_histories.StatusTests"
        ".test_a_forgotten_delete_during_a_cut",
    ),
    Mutation(
        "links",
        "the shop shows an idle rule as live during an import",
        "pauses = self._answer_of(self.office).pauses",
        "pauses = []",
        "tests.links.test_harsh_histories.StatusTests.test_a_killed_import",
    ),
    Mutation(
        "links",
        "a choice for an earlier list repeats the elements of an import",
        "[one.hex() for one in sent.digests]",
        "[]",
        "tests.links.test_queues.QueueTests.test_a_choice_for_another_list",
    ),
    Mutation(
        "links",
        "a large value does not wait while its first part travels",
        "self._count_waiting()  # A part",
        "pass  # A part",
        "tests.links.test_harsh_histories.StatusTests.test_a_large_value_under_way",
    ),
    Mutation(
        "links",
        "a page that has waited behind an upload counts as the latest",
        "self._polled_at + READ_S - now",
        "0",
        "tests.links.test_harsh_histories.LineTests.test_sales_on_a_slow_line",
    ),
    Mutation(
        "links",
        "head office reads each change once for each cut shop",
        "mirror.scan = first",
        "pass",
        f"{_STATUS}.WaitingTests.test_many_shops_share_a_scan",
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
        "head office does not hear why a link was cut",
        "last_reason=None if is_shop else self._untold_reason",
        "last_reason=None",
        f"{_STATUS}.ReasonTests.test_after_a_cut",
    ),
    Mutation(
        "links",
        "a mirror is live although the clocks differ",
        "reason or is_late or is_skewed or",
        "reason or is_late or",
        f"{_STATUS}.ClockTests.test_both_ends_say_so",
    ),
    Mutation(
        "links",
        "a slow answer counts as a wrong clock",
        "wall_s - took_s - office_s, wall_s - office_s",
        "wall_s - office_s, wall_s - office_s",
        f"{_STATUS}.ClockTests.test_a_slow_line",
    ),
    Mutation(
        "links",
        "no check follows a jump of a clock",
        "clock_changes=0 if is_shop else self._clocks.settled_changes",
        "clock_changes=0",
        f"{_STATUS}.ClockTests.test_keys_that_have_expired_early_return",
    ),
    Mutation(
        "links",
        "a mirror that owes a check is shown as live",
        "if report.check == check:\n        return report.rules",
        "if True:\n        return report.rules",
        f"{_REPORTS}.CheckTests.test_not_live_until_checked",
    ),
    Mutation(
        "links",
        "all shops check at once",
        "if len(self._ends) < TURNS_MAX:",
        "if True:",
        f"{_REPORTS}.CheckTests.test_shops_take_turns",
    ),
    Mutation(
        "links",
        "a choice deletes the sales of another shop with the same file",
        'if self._answer_of(self.office).others == "none":',
        "if True:",
        f"{_SHARED}.test_a_choice_before_the_first_shop_reports_again",
    ),
    Mutation(
        "links",
        "two shops that report in turn count as a replaced machine",
        "one.is_active or one.cluster == cluster for",
        "one.is_active for",
        f"{_SHARED}.test_all_ends_name_it",
    ),
    Mutation(
        "links",
        "a refused rule is tried every few seconds",
        "refused_s = REFUSED_SHARE * (now - self._failing_since)",
        "refused_s = 0.0",
        f"{_STATUS}.RefusalTests.test_tries_become_rare",
    ),
)
