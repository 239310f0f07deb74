"""R46: a value that has given up its bytes keeps its place in a join."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Actor, join
from twisted_kvs.core.crdt.contents import ONLY, ValueKind, content_of
from twisted_kvs.core.crdt.hyperloglog import REGISTERS, to_value
from twisted_kvs.core.freed import may_free, pack_freed
from twisted_kvs.core.replica.crdt_editor import CrdtEditor
from twisted_kvs.core.values import DAMAGED, EMPTIED
from twisted_kvs.core.versions import (
    Antichain,
    Version,
    has_crdt,
    is_freed_early,
    maximal,
    visible,
)

START_US = 2**40
TIMES = st.integers(1, 9).map(lambda n: START_US + 100 * n)
PLAIN = "text", "renew", "renew", "number", "delete", "evict"
CRDTS = "count", "count", "convert", "HASH", "SET", "ZSET"
Step = tuple[str, set[int], int, int]
"""An operation, the earlier writes that its node has, its timestamp, and an expiry."""


def _steps(*names: str) -> st.SearchStrategy[list[Step]]:
    seen, expiry = st.sets(st.integers(0, 3), max_size=2), st.just(0) | TIMES
    step = st.tuples(st.sampled_from(names), seen, TIMES, expiry)
    return st.lists(step, min_size=1, max_size=5)


def _actor(number: int) -> Actor:
    return Actor(f"10.0.0.{number * 7 % 31}:80#{number + 1:08x}00000000")


def write(step: Step, earlier: list[Version], *, strict: bool) -> Version:
    """Return the write of a new process."""
    (name, seen, ts, expires), me = step, _actor(len(earlier))
    past = join({}, *[one.upto for at, one in enumerate(earlier) if at in seen])
    had = maximal(one for one in earlier if one.actor in past)
    shown, past = visible(had), dict(past)
    value = {"number": b"5", "delete": None}.get(name, b'"t%d"' % len(earlier))
    if name in CRDTS or has_crdt(had):
        draft = CrdtEditor(lambda: me).begin(had, ts)
        draft.state.history.strict_ttl = strict
        if name.isupper():
            draft.replace(None, 0)
            draft.state.kind = ValueKind[name]
            draft.put({b"item": b"1"})
        elif name == "count" and draft.kind.is_string:
            draft.add(ONLY, 1)
        elif name not in ("renew", "convert"):
            draft.replace(content_of(value) if value else None, expires)
        if expires:
            draft.expire(expires)
        return Version(me, 1, "k", draft.close(), ts, past, draft.state.expires)
    if shown and name == "evict":
        return Version(
            me, 1, "k", None, shown.ts - 1, past, 0, ((*shown.dot, shown.ts),)
        )
    if shown and name == "renew":
        value, ts = shown.value, shown.ts
    return Version(me, 1, "k", value, ts, past, expires if value else 0)


def _free(one: Version, number: int) -> Version:
    value, named = pack_freed(one.value or b"", one.expires), ((*one.dot, one.ts),)
    return Version(_actor(number), 1, "k", value, one.ts, {**one.upto}, EMPTIED, named)


def _read(siblings: Antichain, wall_us: int) -> object:
    shown = visible(siblings, wall_us=wall_us)
    return shown and (content_of(shown.value or b""), shown.expires)


class JoinTests(SynchronousTestCase):
    """Nodes with any clocks write one key, and others free its values."""

    def compare(self, history: list[Step], *, strict: bool = True) -> None:
        writes: list[Version] = []
        for step in [("text", set[int](), START_US + 400, START_US + 600), *history]:
            writes.append(write(step, writes, strict=strict))
        due = [v for v in writes if v.value and v.expires and may_free(v.value)]
        for chosen in [*[[one] for one in due], due * 2]:
            forms = [_free(one, at) for at, one in enumerate(chosen, 10)]
            whole, freed = maximal(writes), maximal(writes + forms)
            for wall_us in range(START_US, START_US + 1100, 100):
                found, wanted = _read(freed, wall_us), _read(whole, wall_us)
                if is_freed_early(freed, wall_us):
                    self.assertEqual((found, bool(wanted)), (None, True))
                    is_due = all(one.is_over(wall_us) for one in chosen)
                    self.assertFalse(strict and is_due)
                else:
                    self.assertEqual(found, wanted)

    @settings(max_examples=60)
    @given(_steps(*PLAIN))
    def test_plain_siblings(self, history: list[Step]) -> None:
        """From its expiry on reads show the same, also if timestamps are equal."""
        self.compare(history)

    @settings(max_examples=60)
    @given(_steps(*PLAIN, *CRDTS), st.booleans())
    def test_any_siblings(self, history: list[Step], strict: bool) -> None:
        """Only a slow clock or a counter of protocol 7 makes it an eviction."""
        apart = [(a, b, ts + 3 * n, c) for n, (a, b, ts, c) in enumerate(history, 1)]
        self.compare(apart, strict=strict)

    def test_counter_with_a_longer_ttl(self) -> None:
        """Under protocol 7 it prolongs the text that hides it."""
        for strict in False, True:
            self.compare([("count", set(), START_US, START_US + 900)], strict=strict)

    def test_concurrent_renewals(self) -> None:
        """The longer one wins, whichever node made it, also as part of a CRDT."""
        for name in "renew", "convert":
            short: Step = "renew", {0}, START_US, START_US + 700
            long: Step = name, {0}, START_US + 500, START_US + 900
            self.compare([short, long])
            self.compare([long, short])

    def test_slow_overwrite(self) -> None:
        """A write that has replaced the value wins with an earlier timestamp."""
        self.compare([("text", {0}, START_US, 0)])

    def test_later_change(self) -> None:
        """An increment writes the same over a freed value as over the whole one."""
        whole = write(("text", set(), START_US, START_US + 1), [], strict=True)
        step: Step = "count", {0}, START_US + 2, 0
        made = [write(step, [one], strict=True) for one in (whole, _free(whole, 9))]
        self.assertEqual(made[0].value, made[1].value)

    def test_bytes_that_a_join_needs(self) -> None:
        """Numbers of any length and HyperLogLogs wait whole."""
        for value in b'"%b"' % (b"1" * 999), to_value(bytes(REGISTERS)), DAMAGED:
            self.assertFalse(may_free(value))
