"""
Ways to let a node with an old disk bring back what was deleted, or to let its origins
remove what was not (R10).
"""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_TESTS = "tests.protocol.test_old_disks."

MUTATIONS = (
    Mutation(
        "R10",
        "a node notes no origin",
        "writes.append(((name, value, EMPTIED), origin.ts, ()))",
        "pass",
        History("change_in_old_backup node=n0", k=4),
    ),
    Mutation(
        "R10",
        "a node trusts its disk once it has met the live replicas",
        "{*members.first, *members.replicas()} - {members.me}",
        "{*members.replicas()} - {members.me}",
        _TESTS + "RemovedTests.test_two_old_disks_meet_first",
    ),
    Mutation(
        "R10",
        "a renewal has no origin",
        "k in edited or k in renewed or is_page(k)",
        "k in edited or is_page(k)",
        _TESTS + "RemovedTests.test_renewals",
    ),
    Mutation(
        "R10",
        "a page has no origin",
        "k in edited or k in renewed or is_page(k)",
        "k in edited or k in renewed",
        _TESTS + "PageTests.test_swept_pages",
    ),
    Mutation(
        "R10",
        "the origins in a push are ignored",
        "self.old_disks.before_merging(versions)",
        "pass",
        _TESTS + "RemovedTests.test_the_changes_are_pushed",
    ),
    Mutation(
        "R10",
        "the origins in a stage are ignored",
        "self.old_disks.before_merging(part)",
        "pass",
        _TESTS + "RemovedTests.test_the_changes_come_in_parts",
    ),
    Mutation(
        "R10",
        "a replica deletes versions that it has never had",
        "covers(vv, dot) and not cuts.above(dot) for dot in origin",
        "not cuts.above(dot) for dot in origin",
        _TESTS + "KeptTests.test_a_write_that_only_the_old_disk_has",
    ),
    Mutation(
        "R10",
        "a replica deletes versions that it has given up",
        "covers(vv, dot) and not cuts.above(dot) for dot in origin",
        "covers(vv, dot) for dot in origin",
        _TESTS + "KeptTests.test_a_write_that_was_given_up",
    ),
    Mutation(
        "R10",
        "a replica deletes a collection that lives on",
        "if key == origin.key and not _has_seen(state.history, _seen_by(origin)):",
        "if key == origin.key:",
        _TESTS + "PageTests.test_split_pages_keep_their_members",
    ),
    Mutation(
        "R10",
        "an eviction counts as a delete",
        "if has_eviction(siblings) or state.history.deferred:",
        "if False:",
        _TESTS + "KeptTests.test_an_evicted_set",
    ),
)
