"""The laws of the plan that places replicas (G9)."""

from __future__ import annotations

from hypothesis import given
from twisted.trial.unittest import SynchronousTestCase

from tests.support.cli.admin.drawn_clusters import Placed, clusters
from twisted_kvs.cli.admin.placement import plan, replica_counts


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
        held = replica_counts(end.replicas, cluster.staying).values()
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
        held = replica_counts(cluster.replicas, cluster.staying).values()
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
        """A new machine takes its share from all others, and nothing else moves."""
        moves = plan([["a", "b", "c", "d"]] * 4, 3)
        self.assertEqual(moves, [(0, "a", "d"), (1, "b", "d"), (2, "c", "d")])
