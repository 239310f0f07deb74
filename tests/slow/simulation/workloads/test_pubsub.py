"""Simulated clients publish and subscribe, and what they get is judged (R36)."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.simulation.checks.deliveries import Message, demand_once_in_order
from twisted_kvs.simulation.histories import LOCAL, ORDINARY
from twisted_kvs.simulation.model.linearizability import RaceCall
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.workloads.concurrent_clients import ConcurrentClients


class HealthyTests(SynchronousTestCase):
    """Three replicas and a proxy."""

    def test_all_is_judged(self) -> None:
        """Nothing is excused, whether or not publishers wait for other nodes."""
        for settings in (ORDINARY, LOCAL):
            simulation = Simulation(settings)
            for draw in range(2):
                simulation.step(("publish", draw))
            counts = simulation.testbed.verdicts.counts
            found = {case for case in counts if case[0].startswith("messages")}
            parts = ("once, in order", "writes first", "delivery")
            self.assertEqual(found, {(f"messages: {part}", None) for part in parts})

    def test_keyspace_events(self) -> None:
        """The events of a healthy cluster are judged."""
        simulation = Simulation()
        for draw in range(3):
            simulation.step(("listen", draw))
        counts = simulation.testbed.verdicts.counts
        self.assertEqual(counts["messages: keyspace events", None], 3)


class JoiningTests(SynchronousTestCase):
    """A node that has not joined yet refuses messages."""

    def test_in_a_transaction(self) -> None:
        """The refusal of PUBLISH explains EXECABORT."""
        simulation = Simulation(nodes=2, k=2)
        simulation.injector.partition(1)
        simulation.joins.join_by_seeds(0, 0)
        crowd = ConcurrentClients(simulation.testbed)
        call = RaceCall((("PUBLISH", "news", "early"),), is_transaction=True)
        crowd.add(simulation.cluster.processes[-1], [[call]])
        crowd.run(lambda: None)
        self.assertIn("EXECABORT", str(call.reply))
        simulation.end_faults()


def _message(text: str, origin: int, sent: int, reply: object = 1) -> Message:
    """Return a message of a client of its own, whose PUBLISH takes two ticks."""
    call = RaceCall((("PUBLISH", "news", text),), False, reply, sent, sent + 2)
    return Message(text, call, origin, client=ord(text), number=0)


class OrderTests(SynchronousTestCase):
    """What subscribers may get, and what they may not."""

    def setUp(self) -> None:
        self.messages = {
            "a": _message("a", origin=1, sent=0),
            "b": _message("b", origin=1, sent=1),
            "c": _message("c", origin=2, sent=1),
            "d": _message("d", origin=2, sent=9),
            "e": _message("e", origin=2, sent=9, reply=None),
        }

    def assert_wrong(self, why: str, *heard: str) -> None:
        """Check that no subscribers may get these texts."""
        with self.assertRaisesRegex(AssertionError, why):
            demand_once_in_order(self.messages, [[*texts] for texts in heard])

    def test_at_most_once(self) -> None:
        """A message may be lost, but not repeated, and a failed one does not come."""
        demand_once_in_order(self.messages, [["a", "d"], []])
        self.assert_wrong("twice", "aba")
        self.assert_wrong("came from", "e")
        self.assert_wrong("never published", "x")

    def test_simultaneous_messages(self) -> None:
        """Messages of one node have one order; those of two nodes need not."""
        demand_once_in_order(self.messages, [["a", "c"], ["c", "a"]])
        self.assert_wrong("both orders", "ab", "ba")

    def test_a_later_message(self) -> None:
        """
        A message may overtake one from another node only if that one's publisher did
        not wait for the delivery.
        """
        self.assert_wrong("overtaken", "dc")
        demand_once_in_order(self.messages, [["d", "a"]])
        self.messages["a"].is_awaited = True
        self.assert_wrong("overtaken", "da")
