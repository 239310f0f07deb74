"""Ways to break the readiness of a node that restarts at a new address (R15)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_TESTS = "tests.protocol.test_new_addresses"

MUTATIONS = (
    Mutation(
        "R15",
        "a restarted node is ready while its peers have its old address",
        "or self.operators.first_contact.check()",
        "",
        History("restart_at_new_address node=n1 dns_ms=6000"),
    ),
    Mutation(
        "R15",
        "a restarted node is ready before it has connected to each member",
        "self._find_unanswered(names) or self._find_unconnected(names)",
        "self._find_unconnected(names)",
        f"{_TESTS}.AvailabilityTests.test_a_member_behind_nat",
    ),
    Mutation(
        "R15",
        "a node behind NAT is never ready",
        "self._waits_until = self._runtime.now() + RESTART_S",
        "self._waits_until = math.inf",
        f"{_TESTS}.AvailabilityTests.test_a_node_behind_nat",
    ),
    Mutation(
        "R15",
        "a restarted node waits for a dead member",
        "members.sites.is_remote, members.alive() & members.peers",
        "members.sites.is_remote, members.peers",
        f"{_TESTS}.AvailabilityTests.test_a_dead_member",
    ),
    Mutation(
        "R15",
        "all nodes wait for their connections, and none is ready",
        "if missing and first in names:",
        "if missing:",
        f"{_TESTS}.AvailabilityTests.test_the_primary_does_not_wait",
    ),
    Mutation(
        "R15",
        "a member that returns makes a ready node wait again",
        "self._waits_until = -math.inf",
        "pass",
        f"{_TESTS}.AvailabilityTests.test_a_member_that_returns",
    ),
)
