"""Ways to break the patches and checks of mirrors, and what follows a refusal."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_PATCHES = "tests.links.test_patches.PatchTests"
_FULL = "tests.links.test_patches.FullTargetTests"
_LAGGING = "tests.links.test_patches.LaggingSourceTests"
_CHECKS = "tests.links.test_checks.CheckTests"
_REFUSALS = "tests.links.test_checks.RefusalTests"
_MIRRORS = "tests.links.test_mirrors.MirrorTests"
_QUEUES = "tests.links.test_queues.QueueTests"

MUTATIONS = (
    Mutation(
        "links",
        "a patch leaves the items that the source has removed",
        "if gone := [name for name in obsolete if",
        "if gone := [name for name in () if",
        f"{_PATCHES}.test_each_kind_of_change",
    ),
    Mutation(
        "links",
        "a patch leaves the TTL of its key",
        "if keyspace.expiry(key) != new.expires:",
        "if False:",
        f"{_PATCHES}.test_each_kind_of_change",
    ),
    Mutation(
        "links",
        "a patch leaves the TTL of an equal field",
        "has_same_ttl = old_expiries.get(name) == new.field_expiries.get(name)",
        "has_same_ttl = True",
        f"{_PATCHES}.test_each_kind_of_change",
    ),
    Mutation(
        "links",
        "the feed does not name the written pages",
        "page.written_pages.setdefault(key, []).append(stored)",
        "pass",
        f"{_PATCHES}.test_each_kind_of_change",
    ),
    Mutation(
        "links",
        "a patch is written although the collection was replaced",
        "is_patch = bool(change.shape) and self._shapes.get(name) == change.shape",
        "is_patch = bool(change.shape) and name in self._shapes",
        f"{_PATCHES}.test_a_replaced_hash_appears_at_once",
    ),
    Mutation(
        "links",
        "a replaced collection is patched in place",
        "is_replaced = not after and 2 * len(differing) > len(found.ranges)",
        "is_replaced = False",
        f"{_PATCHES}.test_a_replaced_hash_appears_at_once",
    ),
    Mutation(
        "links",
        "the patch of a missing collection is dropped",
        "self._wanted.add(name, Want())",
        "pass",
        f"{_PATCHES}.test_a_renewal_after_the_copy_has_expired",
    ),
    Mutation(
        "links",
        "the spans of a cut are forgotten",
        "self._dirty[name] = dirty\n        else:",
        "pass\n        else:",
        f"{_PATCHES}.test_changes_during_a_cut",
    ),
    Mutation(
        "links",
        "a collection that has changed during its copy counts as arrived",
        "has_arrived = not (self._is_copy_outdated or (copy.is_mixed and copy.shape))",
        "has_arrived = True",
        f"{_PATCHES}.test_a_busy_hash_catches_up",
    ),
    Mutation(
        "links",
        "a full target is never patched instead of copied",
        "elif need < NEVER and change.shape:",
        "elif False:",
        f"{_FULL}.test_most_fields_are_deleted_while_the_shop_is_down",
    ),
    Mutation(
        "links",
        "a part whose answer was lost is appended again",
        "elif self._unconfirmed_copy and found is not Found.UNCHANGED:",
        "elif False:",
        f"{_MIRRORS}.test_a_large_value_through_many_cuts",
    ),
    Mutation(
        "links",
        "a check overlooks the keys that only the target has",
        "for key in only_at_target.values():",
        "for key in ():",
        f"{_CHECKS}.test_each_kind_of_difference",
    ),
    Mutation(
        "links",
        "a check overlooks the TTL of a key",
        "_digest(name, entry.expires, content)",
        "_digest(name, content)",
        f"{_CHECKS}.test_each_kind_of_difference",
    ),
    Mutation(
        "links",
        "a check overlooks the items of large values",
        "for name in found.large:",
        "for name in ():",
        f"{_CHECKS}.test_differences_in_large_values",
    ),
    Mutation(
        "links",
        "a check repairs from a source that has lost writes",
        "past, changes = await end.payload(call.since), list[Change]()",
        'past, changes, call = await end.payload(""), [], replace(call, since="")',
        f"{_CHECKS}.test_a_source_replaced_during_a_check",
    ),
    Mutation(
        "links",
        "a change in flight counts as a repair",
        "and name not in on_their_way:",
        ":",
        f"{_CHECKS}.test_a_change_in_flight_is_no_repair",
    ),
    Mutation(
        "links",
        "a mirror has no daily check",
        "if now >= self._daily_check_at:",
        "if False:",
        f"{_CHECKS}.test_every_day",
    ),
    Mutation(
        "links",
        "the ends disagree about the place after a binary name",
        'name = database_and_name(order)[1].replace(b"\\0", b"\\xff")',
        'name = database_and_name(order)[1].replace(b"\\x80", b"\\xff")',
        f"{_CHECKS}.test_binary_names_among_others",
    ),
    Mutation(
        "links",
        "one refused key keeps out the others of its batch",
        "if len(writes) > 1:\n                await",
        "if False:\n                await",
        f"{_REFUSALS}.test_an_overwrite_that_does_not_grow",
    ),
    Mutation(
        "links",
        "refused keys are sent again without room",
        "if want.need < self._room:",
        "if True:",
        f"{_REFUSALS}.test_refused_keys_wait_for_room",
    ),
    Mutation(
        "links",
        "refused keys are forgotten with a lost answer",
        "progress = replace(progress, has_skipped=True)",
        "pass",
        f"{_REFUSALS}.test_a_lost_answer_names_the_refused_keys",
    ),
    Mutation(
        "links",
        "a refused element is sent again to find out",
        "await self.target.ask(call)\n        except _REFUSALS:",
        "pass\n        except _REFUSALS:",
        f"{_QUEUES}.test_a_refused_element_is_uploaded_once",
    ),
    Mutation(
        "links",
        "a source offers the refused element again",
        "elements = [] if batch.id == call.refused else elements[:count]",
        "elements = elements[:count]",
        f"{_QUEUES}.test_a_refused_element_is_downloaded_once",
    ),
    Mutation(
        "links",
        "head office takes a span without positions",
        "if any(first >= end for first, end in change.spans):",
        "if False:",
        f"{_PATCHES}.test_a_span_without_positions",
    ),
    Mutation(
        "links",
        "a waiting collection ignores the pages in the stream",
        "and name not in self._refused_copies:",
        "and name not in waiting:",
        f"{_PATCHES}.test_a_hash_that_changes_faster_than_spans_are_fetched",
    ),
    Mutation(
        "links",
        "a copy whose parts have expired counts as refused",
        "if isinstance(error, BadRequest) and name not in self._discarded_names:",
        "if False:",
        f"{_PATCHES}.test_a_ttl_that_is_removed_during_the_copy",
    ),
    Mutation(
        "links",
        "a refused collection is not tried again after a change",
        "self._wanted.note_change(name)",
        "pass",
        f"{_FULL}.test_a_refused_field_is_deleted",
    ),
    Mutation(
        "links",
        "room for one refused patch starts all of them again",
        "need = max(need, self._retry_bytes[name])",
        "pass",
        f"{_FULL}.test_refused_fields_wait_for_enough_room",
    ),
    Mutation(
        "links",
        "a value that waits for its copy counts as a repair",
        "{*states.changing, *record.progress.large}",
        "{*states.changing}",
        f"{_CHECKS}.test_a_value_that_waits_for_its_copy_is_no_repair",
    ),
    Mutation(
        "links",
        "one blocked key keeps the forgotten keys out",
        "len(self.blocked) <= BLOCKED_MAX // 2",
        "not self.blocked",
        f"{_REFUSALS}.test_more_refused_keys_than_the_link_remembers",
    ),
    Mutation(
        "links",
        "refused keys are forgotten when the protocol falls",
        "self._must_copy_all |= bool(self._wanted.lacking)",
        "pass",
        f"{_REFUSALS}.test_head_office_goes_back_to_an_older_release",
    ),
    Mutation(
        "links",
        "a queue takes any room as enough for a long element",
        "<= call.size * call.needs_room:",
        "<= 0:",
        f"{_QUEUES}.test_a_target_that_gets_room_for_a_long_element",
    ),
    Mutation(
        "links",
        "a comparison reads a member that lags",
        "past = await end.payload(call.since)\n    walk,",
        "past = EMPTY_PAYLOAD\n    walk,",
        f"{_LAGGING}.test_a_comparison_waits_for_the_reported_change",
    ),
    Mutation(
        "links",
        "one step writes all items of a patch",
        "_items_upto(new, reached)",
        "new.items",
        f"{_PATCHES}.test_a_patch_of_many_pages_takes_many_steps",
    ),
)
