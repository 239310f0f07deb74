"""What every store promises about changes and graves; a mixin that is run for each."""

from __future__ import annotations

from msgspec.structs import replace

from twisted_kvs.core.causality import Dot, VersionVector
from twisted_kvs.core.replica.reader import Change
from twisted_kvs.core.replica.state import Commit, GraveyardChanges

from .commits import A, B, C, fence_of, run_of, tombstone, version
from .contract import StorageCase


class ChangesContract(StorageCase):
    """The tests; not run by itself."""

    def changed(
        self,
        upto: VersionVector,
        done: VersionVector | None = None,
        examined_max: int = 100,
    ) -> list[Change]:
        """Return all changes between two vectors."""
        found, last = self.storage.changed(done or {}, upto, examined_max=examined_max)
        self.assertIsNone(last)
        return found

    def drop_seal(self, dot: Dot, key: str, *, emptied: bool = False) -> Commit:
        """Make the commit that drops a seal and leaves a grave."""
        commit = self.commits.of(remove=[dot])
        return replace(
            commit, burials=GraveyardChanges(emptied=emptied, graves=((dot, key),))
        )

    def test_changes_come_in_the_order_of_dots(self) -> None:
        """Changes are sorted by actor and counter, in whatever order they arrived."""
        self.put(version(C, 1, "c"), version(B, 2, "b"))
        self.put(version(A, 1, "a"), version(B, 1, "k"), version(B, 3, "k"))
        everything = [
            ((A, 1), "a"),
            ((B, 1), "k"),
            ((B, 2), "b"),
            ((B, 3), "k"),
            ((C, 1), "c"),
        ]
        vv = {C: 1, B: 3, A: 1}
        self.assertEqual(self.changed(vv), everything)
        self.assertEqual(self.changed(vv, {B: 2, A: 1}), everything[3:])
        self.assertEqual(self.changed({B: 2}, {B: 1}), everything[2:3])
        self.assertEqual(self.changed({B: 1}, vv), [])

    def test_limit_counts_what_is_examined(self) -> None:
        """A part that is cut off names the last dot; the next one continues there."""
        self.put(*run_of(A, range(1, 4)), version(B, 1, "b"))
        upto = {A: 3, B: 1}
        found, last = self.storage.changed({}, upto, examined_max=2)
        self.assertEqual((found[-1], last), (((A, 2), "key 2"), (A, 2)))
        found, last = self.storage.changed({A: 2}, upto, examined_max=1)
        self.assertEqual((found, last), ([((A, 3), "key 3")], (A, 3)))
        self.assertEqual(self.changed(upto, {A: 3}), [((B, 1), "b")])

    def test_dropped_seal_leaves_a_grave(self) -> None:
        """The key of a deletion is found after its last version was removed."""
        self.put(version(A, 1, "a"), tombstone(A, 2, "k", seal=True))
        self.put(version(A, 3, "c"), version(B, 1, "b"))
        before = self.changed({A: 3, B: 1})
        self.assertEqual(self.storage.count_graves(), 0)
        self.finish(self.drop_seal((A, 2), "k"))
        self.assertEqual(self.held(), [])
        for _ in range(2):
            self.assertEqual(self.changed({A: 3, B: 1}), before)
            self.assertEqual(self.changed({A: 3}, {A: 2}), [((A, 3), "c")])
            self.assertEqual(self.storage.count_graves(), 1)
            self.restart()

    def test_graves_can_be_emptied(self) -> None:
        """A commit can remove all graves, and leave new ones."""
        self.put(*(tombstone(A, n, f"{n}", seal=True) for n in (1, 2, 3)))
        self.finish(self.drop_seal((A, 1), "1"))
        self.finish(self.drop_seal((A, 2), "2"))
        self.finish(self.drop_seal((A, 3), "3", emptied=True))
        self.assertEqual(self.changed({A: 3}), [((A, 3), "3")])
        self.assertEqual(self.storage.count_graves(), 1)

    def test_forgetting_all_forgets_graves(self) -> None:
        """A demoted replica keeps no grave."""
        self.put(tombstone(A, 1, seal=True))
        self.finish(self.drop_seal((A, 1), "k"))
        self.finish(self.commits.of(forget_all=True))
        self.assertEqual(self.changed({A: 1}), [])
        self.assertEqual(self.storage.count_graves(), 0)

    def test_stage_counts_when_it_is_valid(self) -> None:
        """Versions of a stage are no changes before it is valid, then at once."""
        self.put(version(A, 1))
        self.stage(1, version(B, 1), version(B, 2, "l", past={A: 1}))
        vv = {A: 1, B: 2}
        self.assertEqual(self.changed(vv), [((A, 1), "k")])
        # They are examined all the same.
        _, last = self.storage.changed({A: 1}, vv, examined_max=2)
        self.assertEqual(last, (B, 2))
        self.finish(self.commits.validate(1, {B: 2}))
        everything = [((A, 1), "k"), ((B, 1), "k"), ((B, 2), "l")]
        self.assertEqual(self.changed(vv), everything)
        while self.storage.result.unfolded:
            self.finish(self.commits.of(fold=1))
            self.assertEqual(self.changed(vv), everything)

    def test_fence_hides_what_it_dooms(self) -> None:
        """After a full join, versions that it removes are no changes any more."""
        self.put(*run_of(A, range(1, 4)))
        self.finish(self.commits.part(1, [version(B, 1, "b")], [(A, 2), (B, 1)]))
        vv = {A: 3, B: 1}
        fence = fence_of(vv, [(A, 2), (B, 1)])
        self.finish(self.commits.validate(1, vv, fence))
        left = [((A, 2), "key 2"), ((B, 1), "b")]
        self.assertEqual(self.changed(vv), left)
        while self.storage.result.unfolded:
            self.finish(self.commits.of(fold=1))
            self.assertEqual(self.changed(vv), left)
