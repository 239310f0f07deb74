"""A node cannot be built unless exactly one part answers each message of a peer."""

from __future__ import annotations

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.messages.peer import Committed, TryCommit
from twisted_kvs.replication.messaging.answerers import Answerers
from twisted_kvs.requests.from_peers.trial_commits import TrialCommits
from twisted_kvs.requests.majority.voter import Voter


class RegistrationTests(ClusterCase):
    """Mistakes in ``register`` show before the first message arrives."""

    def test_a_message_that_no_part_answers(self) -> None:
        """The node is not built, and the error names the message."""
        self.patch(TrialCommits, "register", lambda *_: None)
        with self.assertRaisesRegex(ValueError, "no part answers TryCommit"):
            self.start(1)

    def test_a_message_that_two_parts_answer(self) -> None:
        """The later part does not silently replace the earlier one."""

        def register(voter: Voter, answerers: Answerers) -> None:
            answerers.add(TryCommit, lambda *_: Committed())

        self.patch(Voter, "register", register)
        with self.assertRaisesRegex(ValueError, "two parts answer TryCommit"):
            self.start(1)
