"""Joins of hashes whose fields have TTLs, in cases that clusters seldom reach (R63)."""

from __future__ import annotations

from itertools import count, permutations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Actor
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.crdt.draft import Draft
from twisted_kvs.core.crdt.heads import to_head
from twisted_kvs.core.crdt.join import Dated, join_values
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.keys.rows import INTERNAL_VALUE
from twisted_kvs.core.pages.tree import PageTree, RowIndex
from twisted_kvs.core.versions import Version

F, START, SOON, LATE, FAR = b"f", 2**40, 2**41, 2**42, 2**43
A, B, C = (bytes([n]) * 8 for n in (1, 3, 5))


def edit(old: Draft | None, writer: bytes, wall_us: int) -> Draft:
    """Return a draft of the hash that another draft has written."""
    state = State.of(old.close() if old else None)
    state.kind = ValueKind.HASH
    return Draft(state, count(wall_us).__next__, writer, wall_us)


def counted() -> Draft:
    """Return a hash whose field counts 5, and expires ``SOON``."""
    (draft := edit(None, A, START)).add(F, 5)
    draft.expire_fields({F: SOON})
    return draft


def renewed(old: Draft) -> Draft:
    """Return a hash whose field has been renewed in time."""
    (draft := edit(old, B, START + 100)).expire_fields({F: FAR})
    return draft


def written_late() -> Draft:
    """Return a hash whose field is written by a side that has not seen it before."""
    (draft := edit(None, C, LATE)).put({F: b"7"})
    return draft


def merged(*drafts: Draft) -> Draft:
    """Return a hash that a node has written after a join."""
    siblings = [Dated(one.close(), LATE, one.state.expires) for one in drafts]
    return Draft(join_values(siblings).state, count(LATE + 100).__next__, C, LATE)


def joined(*drafts: Draft) -> tuple[bytes | None, int | None]:
    """Return the value and the expiry time of the field in a join."""
    siblings = [Dated(one.close(), LATE, one.state.expires) for one in drafts]
    state = join_values(siblings).state
    return state.items.get(F), state.expiries().get(F)


class JoinTests(SynchronousTestCase):
    """One sibling renews a field."""

    def test_renewal_of_the_last_field(self) -> None:
        """A sibling whose only field has expired has not removed it."""
        self.assertEqual(joined(old := counted(), renewed(old)), (b"5", FAR))

    def test_pruned_writers(self) -> None:
        """A renewal counts although the other sibling has merged its writers (R34)."""
        pruned = edit(old := counted(), C, START + 200).state
        (cell := pruned.cell(F)).prune({A})
        pruned.store(F, cell)
        pruned.history.horizon = pruned.history.seen.pop(A)
        other = Draft(pruned, count(START).__next__, C, 0)
        self.assertEqual(joined(other, renewed(old)), (b"5", FAR))

    def test_expired_field_with_removed_increments(self) -> None:
        """An expired field keeps its content when its old increments are dropped."""
        (old := edit(counted(), A, START + 10)).put({F: b"7"})
        old.expire_fields({F: SOON})
        self.assertEqual(joined(edit(old, A, LATE), renewed(old)), (b"7", FAR))

    def test_an_expired_field_stays_a_tombstone(self) -> None:
        """Without a renewal, a join does not make an item of it again."""
        (other := edit(None, B, START)).put({b"g": b"1"})
        self.assertEqual(joined(edit(counted(), A, LATE), other), (None, None))

    def test_three_pages(self) -> None:
        """A node shows the same in whatever order it has received a page's siblings."""
        (late := edit(None, C, LATE)).add(F, 2)
        pages = [one.close() for one in (counted(), renewed(counted()), late)]
        to_head(head := counted().state, bytes(16))
        shown = set()
        for order in permutations(pages):
            values = [INTERNAL_VALUE + page for page in order]
            rows = tuple(Version(Actor("a"), 1, "row", one, 0, {}) for one in values)
            tree = PageTree("h", head, lambda _: rows, RowIndex())  # noqa: B023 - used at once
            shown.add(tree.join(tree.at("")).items[F])
        self.assertEqual(len(shown), 1)


class LateWriteTests(SynchronousTestCase):
    """A side writes a field after the expiry of another side's count (rule 5)."""

    def assert_joined(self, one: Draft, other: Draft, expected: object) -> None:
        self.assertEqual([joined(one, other), joined(other, one)], [expected] * 2)

    def test_a_stale_ttl(self) -> None:
        """A sibling that has missed a renewal does not undo the join that kept it."""
        both = merged(renewed(old := counted()), written_late())
        self.assert_joined(both, old, (b"12", None))

    def test_a_ttl_that_comes_later(self) -> None:
        """The writing side has got the count first, and its TTL afterwards."""
        (old := edit(None, A, START)).add(F, 5)
        (timed := edit(old, A, START + 10)).expire_fields({F: SOON})
        self.assert_joined(merged(old, written_late()), timed, (b"7", None))

    def test_a_clock_that_is_ahead(self) -> None:
        """A write that has expired before the count does not remove it."""
        (early := written_late()).expire_fields({F: START - 10})
        self.assert_joined(early, counted(), (b"5", SOON))

    def test_a_hidden_write_that_has_expired(self) -> None:
        """The incrementing side has removed only the write that had hidden it."""
        (hidden := edit(None, A, START)).put({F: b"1"})
        hidden.expire_fields({F: SOON})
        (shown := edit(None, B, START + 10)).put({F: b"4"})
        (late := edit(shown, B, LATE)).remove([F])
        late.add(F, 2)
        self.assert_joined(merged(hidden, shown), late, (b"2", None))

    def test_equal_ttls(self) -> None:
        """The writing side has got the TTL first, and the count afterwards."""
        (old := edit(None, A, START)).put({F: b"1"})
        old.expire_fields({F: SOON})
        (more := edit(old, B, START + 100)).add(F, 5)
        self.assert_joined(merged(old, written_late()), more, (b"7", None))
