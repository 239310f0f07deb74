"""The checker lets only a replica that has just restarted resume (R15)."""

from __future__ import annotations

from tests.support.protocol.written import play
from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.simulation.violation import Violation

STANDS_IN = "partition members=n0; put node=n1; advance milliseconds=6000; heal"
RESTARTS_APART = (
    "partition members=n3; put node=n1; advance milliseconds=100; "
    "restart node=n3; advance milliseconds=9000"
)


class ResumeTests(ClusterCase):
    """The fourth node stands in for a replica, and later restarts in a partition."""

    def test_a_stand_in(self) -> None:
        """
        After a restart, a stand-in is a proxy until it finds the others dead.  The
        checker demands only its own data of it.
        """
        for seed in range(4):
            simulation = play(f"{STANDS_IN}; {RESTARTS_APART}", nodes=4, seed=seed)
            node = simulation.cluster.nodes[simulation.names[3]]
            self.assertTrue(node.replication.standing.serves)
            self.assertFalse(node.replication.standing.is_fresh)

    def test_a_former_stand_in(self) -> None:
        """
        The checker reports a demoted stand-in that resumes serving after a restart.
        """
        self.patch(OwnStanding, "_may_resume", lambda _: True)
        with self.assertRaisesRegex(Violation, "but all replicas had"):
            play(f"{STANDS_IN}; advance milliseconds=5000; {RESTARTS_APART}", nodes=4)
