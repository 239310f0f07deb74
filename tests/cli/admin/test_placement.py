"""The laws of the plan that places replicas (G9)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.selection import slow
from twisted_kvs.cli.admin.placement import ReplicaMove, loads, plan
from twisted_kvs.slots import COUNTS


class Placed(NamedTuple):
    """A cluster, and the machine that leaves it."""

    views: Sequence[Sequence[str]]
    k: int
    leaving: str | None

    @property
    def staying(self) -> set[str]:
        return {name for name in self.views[0] if name != self.leaving}

    @property
    def replicas(self) -> list[set[str]]:
        return [{*view[: self.k]} for view in self.views]

    def put_last(self, group: int, name: str) -> Placed:
        views = list(self.views)
        views[group] = [*(other for other in views[group] if other != name), name]
        return self._replace(views=views)

    def steps(self) -> list[tuple[ReplicaMove, Placed]]:
        """Return the cluster after each change of a view, with its move."""
        found, now = [], self
        for move in plan(*self):
            for name in move.steps(now.views[move.group], self.k, {}):
                now = now.put_last(move.group, name)
                found.append((move, now))
        return found


@st.composite
def clusters(draw: st.DrawFn) -> Placed:
    """Draw any views of up to 16 machines."""
    names = [f"m{n}" for n in range(draw(st.integers(1, 16)))]
    groups = draw(st.sampled_from(COUNTS))
    orders = st.just(names) | st.permutations(names)
    views = [draw(orders) for _ in range(groups)]
    return Placed(
        views, draw(st.integers(1, 5)), draw(st.none() | st.sampled_from(names))
    )


@slow
class PlanTests(SynchronousTestCase):
    """For any views."""

    @given(clusters())
    def test_it_ends_even(self, cluster: Placed) -> None:
        """Loads differ by at most one, and a machine that leaves holds nothing."""
        end = [cluster, *(after for _, after in cluster.steps())][-1]
        self.assertEqual(plan(*end), [])
        if len(cluster.staying) < cluster.k:
            self.assertEqual(end, cluster)
            return
        held = loads(end.replicas, cluster.staying).values()
        self.assertLessEqual(max(held) - min(held), 1)
        self.assertEqual(sum(held), cluster.k * len(cluster.views))

    @given(clusters())
    def test_a_move_replaces_one_replica(self, cluster: Placed) -> None:
        """Only its last step changes roles, so a group always has K replicas."""
        changes, before = [], cluster.replicas
        for move, after in cluster.steps():
            if after.replicas != before:
                changes.append(move)
                self.assertIn(move.old, before[move.group])
                before[move.group] ^= {move.old, move.new}
                self.assertEqual(after.replicas, before)
        self.assertEqual(changes, plan(*cluster))

    @given(clusters())
    def test_few_moves(self, cluster: Placed) -> None:
        """No plan has fewer; each replica of a leaving machine may cost one more."""
        if len(cluster.staying) < cluster.k:
            return
        held = loads(cluster.replicas, cluster.staying).values()
        total = cluster.k * len(cluster.views)
        least, most = total // len(held), -(-total // len(held))
        handed_over = total - sum(held)
        must_come = sum(max(0, least - load) for load in held)
        must_go = handed_over + sum(max(0, load - most) for load in held)
        self.assertLessEqual(len(plan(*cluster)), max(must_come, must_go) + handed_over)

    @given(clusters())
    def test_it_can_be_repeated(self, cluster: Placed) -> None:
        """After any step, a new plan is the rest of the first one."""
        moves = plan(*cluster)
        for _, after in cluster.steps():
            rest = plan(*after)
            self.assertEqual(rest, moves[len(moves) - len(rest) :])

    def test_a_new_machine(self) -> None:
        """It takes its share from all others, and nothing else moves."""
        moves = plan([["a", "b", "c", "d"]] * 4, 3)
        self.assertEqual(moves, [(0, "a", "d"), (1, "b", "d"), (2, "c", "d")])
