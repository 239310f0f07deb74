"""The lanes, tracks and positions of lists, compared with sets and lists (R42)."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import permutations

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.commands.sequences.tracks import Element, split, walk_all
from twisted_kvs.core.crdt.cells import make_tag
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.crdt.join import Dated, join_values
from twisted_kvs.core.crdt.sequences.lanes import (
    LANE_MARK,
    Lane,
    Runs,
    join_lanes,
    lane_name,
    lanes_of,
    overlaps,
    pack_lane,
    without,
)
from twisted_kvs.core.crdt.sequences.positions import (
    INLINE,
    at_distance,
    between,
    outermost,
)
from twisted_kvs.core.crdt.state import History, State

WRITERS = [bytes([n]) * 8 for n in (1, 3, 5)]
LANES = [lane_name(writer, 10, left=False) for writer in WRITERS]
NUMBERS, REPLICAS = st.integers(1, 20), st.integers(0, 2)
CHANGES = st.tuples(st.sampled_from(["push", "remove", "join"]), REPLICAS, NUMBERS)


def runs_of(numbers: set[int]) -> Runs:
    """Return the shortest list of ranges that has exactly these numbers."""
    return sorted(numbers ^ {n + 1 for n in numbers})


@dataclass
class Copy:
    """One replica's list, beside its model: all pushes and removals that it knows."""

    state: State = field(
        default_factory=lambda: State(ValueKind.LIST, {}, {}, History())
    )
    pushed: set[tuple[bytes, int]] = field(default_factory=set)
    removed: set[tuple[bytes, int]] = field(default_factory=set)

    def expected(self) -> dict[bytes, Lane]:
        """Return the lanes that the model has."""
        left = self.pushed - self.removed
        runs = {name: runs_of({n for at, n in left if at == name}) for name in LANES}
        return {name: Lane(b"", one) for name, one in runs.items() if one}

    def push(self, name: bytes, count: int) -> None:
        """Append elements to a lane."""
        first = self.state.history.lanes.get(name, 100)
        self.state.history.lanes[name] = first + count
        self.pushed |= {(name, first + n) for n in range(count)}
        self._store()

    def remove(self, step: int) -> None:
        """Remove every ``step``-th element."""
        self.removed.update(sorted(self.pushed - self.removed)[::step])
        self._store()

    def _store(self) -> None:
        self.state.clear(1)
        for name, lane in self.expected().items():
            self.state.show(name, pack_lane(lane), LANE_MARK)


def joined(*copies: Copy) -> Copy:
    """Return the join of siblings, with the union of their models."""
    return Copy(
        join_values([Dated(one.state.pack(), 1, 0) for one in copies]).state,
        {element for one in copies for element in one.pushed},
        {element for one in copies for element in one.removed},
    )


class LaneTests(SynchronousTestCase):
    """Runs of numbers behave like sets."""

    @given(st.sets(NUMBERS), NUMBERS, NUMBERS)
    def test_ranges(self, numbers: set[int], start: int, size: int) -> None:
        """A range is found in runs, and removed from them, as with a set."""
        runs, cut = runs_of(numbers), range(start, start + size)
        self.assertEqual(without(runs, start, cut.stop), runs_of(numbers - {*cut}))
        self.assertEqual(overlaps(runs, cut), not numbers.isdisjoint(cut))

    @given(st.lists(CHANGES, min_size=8, max_size=30))
    def test_join(self, changes: list[tuple[str, int, int]]) -> None:
        """In any order, a join has what any replica has pushed and none has removed."""
        copies = [Copy() for _ in LANES]
        for change, at, number in changes:
            if change == "push":
                copies[at].push(LANES[at], number)
            elif change == "remove":
                copies[at].remove(1 + number % 4)
            else:
                copies[at] = joined(copies[at], copies[number % len(copies)])
            self.assertEqual(lanes_of(copies[at].state.items), copies[at].expected())
        for order in permutations(copies):
            whole = joined(*order)
            self.assertEqual(lanes_of(whole.state.items), whole.expected())
            self.assertEqual(join_lanes([one.state for one in order]), whole.expected())

    def test_pushes_to_a_forgotten_lane(self) -> None:
        """They survive each join, while the older elements of a stale copy do not."""
        name, state = LANES[0], State(ValueKind.LIST, {}, {}, History(horizon=500))
        for stamp, stop in (500, 101), (600, 102), (700, 103):
            history = History(seen={WRITERS[0]: stamp}, lanes={name: stop})
            stale = State(ValueKind.LIST, {}, {}, history)
            edge = at_distance(stamp, make_tag(stamp, WRITERS[0]), left=False)
            stale.show(name, pack_lane(lane := Lane(edge, [100, stop])), LANE_MARK)
            state = joined(Copy(state), Copy(stale)).state
            self.assertEqual(lanes_of(state.items), {name: lane} if stamp > 500 else {})

    def test_pushes_of_a_lone_node(self) -> None:
        """They survive although they are older than the horizon of the other list."""
        states = []
        for writer, name, horizon in zip(WRITERS, LANES, (500, 400, 0), strict=True):
            seen = {} if horizon else {writer: 100}
            state = State(ValueKind.LIST, {}, {}, History(seen=seen, horizon=horizon))
            state.history.lanes = {} if horizon else {name: 101}
            edge = at_distance(100, tag := make_tag(100, writer), left=False)
            state.show(INLINE + edge, b"job", tag)
            state.show(name, pack_lane(Lane(edge, [100, 101])), LANE_MARK)
            states.append(state)
        for order in (*permutations(states, 2), *permutations(states)):
            items = {name: item for one in order for name, item in one.items.items()}
            self.assertEqual(joined(*map(Copy, order)).state.items, items)


class OrderTests(SynchronousTestCase):
    """Indexes and positions agree with the order of a plain list."""

    @given(st.lists(st.tuples(st.integers(0, 4), NUMBERS), max_size=10))
    def test_split(self, stretches: list[tuple[int, int]]) -> None:
        """Each index divides the tracks where it divides their merge."""
        owners = [track for track, size in stretches for _ in range(size)]
        whole = [Element(bytes([n]), b"", number=at) for n, at in enumerate(owners)]
        tracks = [[one for one in whole if one.number == at] for at in set(owners)]
        for index in range(len(whole) + 2):
            counts = split(tracks, index)
            self.assertEqual([*walk_all(tracks, counts, reverse=False)], whole[index:])
            self.assertEqual(
                [*walk_all(tracks, counts, reverse=True)][::-1], whole[:index]
            )

    @given(st.lists(st.tuples(st.integers(0, 60), REPLICAS, NUMBERS), max_size=60))
    def test_positions(self, inserts: list[tuple[int, int, int]]) -> None:
        """A push or insertion lands at its index, whatever the writers' clocks say."""
        positions = [at_distance(9, make_tag(9, one), left=False) for one in WRITERS]
        for count, (index, writer, clock) in enumerate(inserts):
            tag = make_tag(100 * clock + count, WRITERS[writer])
            at = index % (len(positions) + 1)
            if 0 < at < len(positions):
                new = between(positions[at - 1], positions[at], tag)
            else:
                new = at_distance(outermost(positions) + 1, tag, left=not at)
            positions.insert(at, new)
        self.assertEqual(positions, sorted(set(positions)))
