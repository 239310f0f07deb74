"""Ways to break the rules for collections in pages (R47)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R47",
        "a lookup in open values takes the deepest of several pages",
        "on_path[0] if len(on_path) == 1 else None",
        "on_path[-1] if on_path else None",
        "tests.resp.test_open_values.LoneReadTests.test_after_a_partition",
    ),
    Mutation(
        "R47",
        "a page folds writers before every member has its folded head",
        "history.sweep = Sweep(heads[0].dot, heads[0].ts, writers)",
        "_merge_writers(page, set(writers))",
        "tests.protocol.test_pages.FoldTests.test_removed_count",
    ),
    Mutation(
        "R47",
        "a change does not push down the pages that overlap",
        "while not self.is_leaf(path):",
        "while not (self.at(path) or self.is_leaf(path)):",
        "tests.protocol.test_pages.TwoTreesTests.test_one_tree_is_left",
    ),
    Mutation(
        "R47",
        "the parts of a split page have seen nothing",
        "History(seen=dict(old.seen), horizon=old.horizon)",
        "History(horizon=old.horizon)",
        "tests.resp.test_crdts.ConflictTests.test_each_row_in_pages",
    ),
    Mutation(
        "R47",
        "a join of heads drops the root",
        'root=root.pack() if roots else b"",',
        "",
        "tests.protocol.test_pages.RootTests.test_a_removed_increment_stays_removed",
    ),
    Mutation(
        "R47",
        "a summary is not told of a peer's page",
        "self.summaries.touch(key)",
        "pass",
        "tests.resp.test_pages.SummaryTests.test_next_primary_is_prepared",
    ),
    Mutation(
        "R47",
        "the sweeper leaves empty pages",
        "self._sweep_page(key, head.pages, unused)",
        "pass",
        "tests.protocol.test_pages.SweepTests.test_both_sides_remove_the_last_members",
    ),
    Mutation(
        "R47",
        "the last removal empties a head whose pages are missing",
        "if not (is_replaced or pages.is_complete()):",
        "if not key:",
        "tests.protocol.test_pages.MissingPageTests."
        "test_the_last_member_that_it_sees_is_not_the_last",
    ),
    Mutation(
        "R47",
        "a head counts as a version that shows all earlier writes of its key",
        "for one in siblings if not has_rows(one.value)]",
        "for one in siblings]",
        "tests.protocol.test_pages.MissingPageTests.test_a_session_waits_for_the_pages",
    ),
    Mutation(
        "R47",
        "a node that lacks pages claims to have seen its own writes in them",
        "writer = self.writer if is_complete else second",
        "writer = self.writer",
        "tests.protocol.test_pages.MissingPageTests.test_its_own_members_stay",
    ),
    Mutation(
        "R47",
        "the sweeper seals an empty page that is not stable",
        "self._remove_or_defer(\n"
        "                key, key, join(*[v.upto for v in versions]), unused\n"
        "            )",
        "rows",
        "tests.protocol.test_pages.SweepTests.test_a_member_is_away",
    ),
    Mutation(
        "R47",
        "the sweeper seals a page without that of the other tree",
        "unused += rows",
        "self._seal(unused, None)",
        "tests.protocol.test_pages.SweepTests.test_two_trees_hide_each_other",
    ),
    Mutation(
        "R47",
        "the sweeper seals an empty page that hides an item of a page over it",
        " or pages.join(over).items:",
        ":",
        "tests.protocol.test_pages.SweepTests.test_a_page_over_it_has_the_member",
    ),
    Mutation(
        "R47",
        "the sweeper seals the pages of an evicted value at once",
        "elif not is_referenced and any(",
        "elif not (is_referenced or numbers) or not is_referenced and any(",
        "tests.protocol.test_pages.EndedTreeTests.test_after_an_eviction",
    ),
    Mutation(
        "R47",
        "a value is evicted while its pages move between trees",
        " if not _may_return_in_part(replica, won)]",
        "]",
        "tests.protocol.test_pages.TwoTreesTests.test_an_eviction_tears_nothing",
    ),
    Mutation(
        "R47",
        "DEL does not gather the totals of increments",
        "draft.state.history.removed.update(removed)",
        "",
        "tests.protocol.test_pages.RootTests.test_only_concurrent_increments_count",
    ),
    Mutation(
        "R47",
        "a tree is forgotten before all members know that it is empty",
        "all(covers(editor.stable, dot) for dot in dots)",
        "covers",
        "tests.protocol.test_pages.TwoTreesTests.test_its_ttl_holds",
    ),
    Mutation(
        "R47",
        "writers change pages faster than a summary is built",
        "budget = leaves + min(changed,",
        "budget = leaves + min(0,",
        "tests.resp.test_pages.SummaryTests.test_writers_starve_no_command",
    ),
    Mutation(
        "R47",
        "an increment in a page counts as no addition",
        "page.add(name, amount))",
        "page.add(name, amount), adds=False)",
        "tests.resp.test_crdts.ConflictTests.test_each_row_in_pages",
    ),
)
