"""The oracle takes a flush for a DEL of each key, and histories have flushes."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Actor
from twisted_kvs.simulation.flush_drawing import FLUSH_FORMS, with_flushes
from twisted_kvs.simulation.model.oracle import Flush, Oracle, Write
from twisted_kvs.simulation.small_histories import draw_small

A, B = Actor("10.0.0.1:1#a"), Actor("10.0.0.2:1#b")


class OracleTests(SynchronousTestCase):
    """One node writes a key at time 30, and flushes at 20 by a clock that went back."""

    def setUp(self) -> None:
        self.oracle = Oracle()
        self.oracle.mint(Write(A, 1, "old", b"1", 30, {}))
        self.oracle.mint(clear := Write(A, 2, "clear", b"", 20, {A: 1}))
        self.oracle.add_flush(Flush(clear, "clear".__ne__, {A: 1}))

    def test_seen_value_is_gone_whatever_its_timestamp(self) -> None:
        self.assertIsNotNone(self.oracle.winner("old", {A: 1}))
        self.assertIsNone(self.oracle.winner("old", {A: 2}))

    def test_concurrent_write_of_a_new_key_competes_by_timestamp(self) -> None:
        self.oracle.mint(Write(B, 1, "earlier", b"1", 19, {}))
        self.oracle.mint(later := Write(B, 2, "later", b"1", 21, {B: 1}))
        self.assertIsNone(self.oracle.winner("earlier", {A: 2, B: 2}))
        self.assertIs(self.oracle.winner("later", {A: 2, B: 2}), later)

    def test_write_after_the_flush_wins_whatever_its_timestamp(self) -> None:
        self.oracle.mint(write := Write(B, 1, "old", b"2", 10, {A: 2}))
        self.assertIs(self.oracle.winner("old", {A: 2, B: 1}), write)


class DrawingTests(SynchronousTestCase):
    """``with_flushes`` adds operations to some histories."""

    def names(self, *allowed: str) -> set[object]:
        plans = [with_flushes(draw_small(seed), allowed) for seed in range(300)]
        return {op[0] for plan in plans for op in plan.history}

    def test_each_kind_of_flush_is_drawn(self) -> None:
        self.assertLess({one.name for one in FLUSH_FORMS}, self.names("partition"))

    def test_no_partition_unless_it_is_allowed(self) -> None:
        self.assertNotIn("flush_apart", self.names())
