"""R33: two processes replace one CRDT, and their clocks differ a little."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Actor
from twisted_kvs.core.crdt.cells import TAG_BYTES
from twisted_kvs.core.crdt.contents import ONLY, content_of
from twisted_kvs.core.crdt.join import Dated, join_values
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.replica.crdt_editor import CrdtEditor

NOW_US = 1_800_000_000_000_000
AHEAD_US = 300, 500_000
EARLY, LATE = b'"zzz"', b'"right"'


def replaced(before: bytes, value: bytes | None, at_us: int) -> Dated:
    """Return what a new process stores for a SET or, with None, a DEL."""
    editor = CrdtEditor(lambda: Actor(f"node#{at_us << 8:016x}"))
    draft = editor.resume(State.of(before), at_us)
    draft.replace(None if value is None else content_of(value), 0)
    return Dated(draft.close(), at_us, draft.state.expires)


class ReplacingTests(SynchronousTestCase):
    """The value has seen a time that neither clock has reached."""

    def assert_later_set_wins(self, before: bytes) -> None:
        later = replaced(before, LATE, NOW_US + 100)
        for value in None, EARLY:
            joined = join_values([later, replaced(before, value, NOW_US)]).state
            self.assertEqual(joined.items, {ONLY: LATE})
            tags = [entry[:TAG_BYTES] for entry in joined.cell(ONLY).entries]
            self.assertEqual(len(set(tags)), len(tags))

    def test_after_a_plain_value(self) -> None:
        for ahead_us in AHEAD_US:
            self.assert_later_set_wins(State.of(b"5", NOW_US + ahead_us).pack())

    def test_after_a_set_or_a_delete(self) -> None:
        old = State.of(b"5", NOW_US - 1000).pack()
        for ahead_us in AHEAD_US:
            for value in None, b"7":
                before = replaced(old, value, NOW_US + ahead_us).value
                self.assert_later_set_wins(before or b"")

    def test_after_two_clocks_that_are_ahead(self) -> None:
        old = State.of(b"5", NOW_US + 500_000).pack()
        self.assert_later_set_wins(replaced(old, b"7", NOW_US + 300).value or b"")

    def test_after_many_writers(self) -> None:
        """Both processes raise their stamps above that of the same old writer."""
        state = State.of(b"5", NOW_US - 1000)
        state.history.seen |= {b"writer-%d" % n: NOW_US + 300 for n in range(10)}
        first, second = (replaced(state.pack(), LATE, NOW_US + n) for n in (0, 100))
        self.assertNotEqual(State.of(first.value).marks, State.of(second.value).marks)
        deleted = replaced(state.pack(), None, NOW_US)
        self.assertEqual(join_values([second, deleted]).state.items, {ONLY: LATE})
        # Another node has pruned the old writers.
        state.history.seen, state.history.horizon = {}, NOW_US + 300
        pruned = Dated(state.pack(), NOW_US, 0)
        self.assertEqual(join_values([second, pruned]).state.items, {ONLY: LATE})
