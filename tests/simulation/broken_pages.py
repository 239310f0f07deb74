"""Ways to break the rules for collections in pages (R47)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation


def _broken(says: str, old: str, new: str, test: str = "") -> Mutation:
    test = test and f"tests.protocol.test_pages.{test}"
    return Mutation("R47", says, ((old, new),), test=test, merging=True)


PAGES = (
    _broken(
        "a lookup in open values takes the deepest of several pages",
        "on_path[0] if len(on_path) == 1 else None",
        "on_path[-1] if on_path else None",
    ),
    _broken(
        "a page folds writers before every member has its folded head",
        "history.sweep = Sweep(heads[0].dot, heads[0].ts, writers)",
        "_fold(page, set(writers))",
        "FoldTests.test_removed_count",
    ),
    Mutation(
        "R45",
        "an ended tree is counted from the page that the sweeper meets first",
        (("not numbers and first > (uncounted", "False and first > (uncounted"),),
        test="tests.eviction.test_waiting_rows.WaitingTests.test_one_key",
    ),
    _broken(
        "a change does not push down the pages that overlap",
        "while not self.is_leaf(path):",
        "while not (self.at(path) or self.is_leaf(path)):",
    ),
    _broken(
        "the parts of a split page have seen nothing",
        "History(seen=dict(old.seen), horizon=old.horizon)",
        "History(horizon=old.horizon)",
    ),
    _broken(
        "a join of heads drops the root",
        'root=root.pack() if roots else b"",',
        "",
    ),
    _broken(
        "a summary is not told of a peer's page",
        "self.summaries.touch(key)",
        "pass",
    ),
    _broken(
        "the sweeper leaves empty pages",
        "self._sweep_page(key, head.pages, unused)",
        "pass",
    ),
    _broken(
        "the last removal empties a head whose pages are missing",
        "if is_replaced or cast(PagedDraft, self._pages(key)).is_complete():",
        "if key:",
        "MissingPageTests.test_the_last_member_that_it_sees_is_not_the_last",
    ),
    _broken(
        "a head counts as a version that shows all earlier writes of its key",
        "for one in siblings if not has_rows(one.value)]",
        "for one in siblings]",
        "MissingPageTests.test_a_session_waits_for_the_pages",
    ),
    _broken(
        "a node that lacks pages claims to have seen its own writes in them",
        "writer = self.writer if is_complete else second",
        "writer = self.writer",
        "MissingPageTests.test_its_own_members_stay",
    ),
    _broken(
        "the sweeper seals an empty page that is not stable",
        "self._end_wait(key, key, join(*[v.upto for v in versions]), gone)",
        "rows",
        "SweepTests.test_a_member_is_away",
    ),
    _broken(
        "the sweeper skips a value with two trees",
        "own = pages.at(path)",
        "own = len(pages.trees) == 1 and pages.at(path)",
        "SweepTests.test_two_trees_without_members",
    ),
    _broken(
        "the sweeper seals a page without that of the other tree",
        "gone += rows",
        "self._seal(gone, None)",
        "SweepTests.test_two_trees_hide_each_other",
    ),
    _broken(
        "the sweeper seals an empty page that hides an item of a page over it",
        " or pages.join(over).items:",
        ":",
        "SweepTests.test_a_page_over_it_has_the_member",
    ),
    _broken(
        "the sweeper seals the pages of an evicted value at once",
        "elif not is_named and any(",
        "elif not (is_named or numbers) or not is_named and any(",
        "EndedTreeTests.test_after_an_eviction",
    ),
    _broken(
        "the sweeper overlooks pages that arrive after the end of their tree",
        "not (is_page and self._is_named(row.key)):",
        "not is_page:",
        "SweepTests.test_pages_arrive_without_their_head",
    ),
    _broken(
        "a value is evicted while its pages move between trees",
        " if not _may_tear(replica, one)]",
        "]",
        "TwoTreesTests.test_an_eviction_tears_nothing",
    ),
    _broken(
        "the sweeper reserves no bytes for the head that it empties",
        "self._replica_set.committer.expect(empty_head(replica, key))",
        "empty_head(replica, key)",
        "SweepTests.test_both_sides_remove_the_last_members",
    ),
    _broken(
        "a join takes the depth of the pages from the heads that still name them",
        " if agree else DEPTH_MAX,",
        ",",
        "EndedTreeTests.test_after_an_eviction",
    ),
    _broken(
        "DEL does not gather the totals of increments",
        "draft.state.history.removed.update(removed or {})",
        "",
        "RootTests.test_only_concurrent_increments_count",
    ),
    _broken(
        "a page over others drops its writer's removed shares",
        "page.close(forgets=is_alone)",
        "page.close()",
        "RootTests.test_a_removed_increment_stays_removed",
    ),
    _broken(
        "a tree is forgotten before all members know that it is empty",
        "all(covers(editor.stable, d) for d in paging.moved)",
        "covers",
        "TwoTreesTests.test_its_ttl_holds",
    ),
    _broken(
        "a search for any item waits for the summary",
        "with suppress(NotReady):\n                return len(self) > 0",
        "return len(self) > 0",
        "SummaryTests.test_http_does_not_wait_to_learn_that_a_key_exists",
    ),
)
