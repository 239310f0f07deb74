"""The checker of CRDTs notices a wrong join of the TTLs of fields (R63)."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocol.written import LOCAL, play
from twisted_kvs.core.crdt import join
from twisted_kvs.simulation.checks.crdts import HASH
from twisted_kvs.simulation.model.crdt_spec import WRITTEN
from twisted_kvs.simulation.violation import Violation

COUNT = "HINCRBY key name power"


def race(before: list[str], one: list[str], other: list[str]) -> None:
    """Change a field on both sides of a partition; the other side is a second later."""
    simulation = play("advance milliseconds=700", settings=LOCAL, nodes=2, k=2)
    for node, forms in (0, before), (0, one), (1, other):
        for form in forms:
            simulation.crdt_clients.ask(node, form, HASH, "x")
        simulation.cluster.advance(1)
        if forms is before:
            simulation.injector.cut_off(0)
            simulation.cluster.advance(4)
    simulation.injector.heal()
    simulation.cluster.advance(3)


def expire(ms: int) -> str:
    """Return the form of a command that sets the TTL of a field."""
    return f"HPEXPIRE key {ms} FIELDS 1 name"


class JoinTests(SynchronousTestCase):
    """Each race passes, and fails if a part of the join is wrong."""

    def assert_noticed(self, name: str, wrong: object, *forms: list[str]) -> None:
        race(*forms)
        self.patch(join, name, wrong)
        self.assertRaises(Violation, race, *forms)

    def test_a_changed_ttl(self) -> None:
        """A TTL that one side has shortened must not return."""
        self.assert_noticed(
            "join_ttls",
            lambda cell, one, other: one.ttls + other.ttls,
            [COUNT, expire(10**7)],
            [expire(10**6)],
            [COUNT],
        )

    def test_only_increments(self) -> None:
        """An increment that survives a removal must keep its TTL."""
        before = [COUNT, expire(10**7)]
        self.assert_noticed("join_ttls", lambda *_: [], before, [COUNT], ["DEL key"])

    def test_a_late_increment(self) -> None:
        """A count must not include the period before an expiry."""
        self.assert_noticed(
            "remove_overtaken", lambda *_: None, [COUNT], [expire(300)], [COUNT]
        )

    def test_a_late_write(self) -> None:
        """A written number must not include a count that had expired."""
        counted, written = [COUNT, expire(300)], ["HSET key name number"]
        self.assert_noticed("remove_overtaken", lambda *_: None, [], counted, written)

    def test_a_renewed_count(self) -> None:
        """A TTL that was renewed in time excuses no loss of the count."""
        renewed = [COUNT, expire(900), expire(10**7)]
        self.assert_noticed(
            "remove_overtaken",
            lambda cells, *_: [cell.remove(1) for cell in cells if cell.ttls],
            [],
            renewed,
            ["HSET key name number"],
        )

    def test_a_third_side(self) -> None:
        """An increment may get the TTL of a second side, and so yield to a third."""
        simulation = play("advance milliseconds=700", settings=LOCAL, nodes=3, k=3)
        for node in 0, 1:
            simulation.injector.cut_off(node)
        simulation.cluster.advance(4)
        late, other = "HSET key name number", "HSET key other number"
        steps = (0, COUNT), (0, expire(2500)), (1, COUNT), (2, other), (2, late)
        for node, form in (*steps, (0, other), (1, other)):
            simulation.crdt_clients.ask(node, form, HASH, "x")
            simulation.cluster.advance(1)
        simulation.injector.heal()
        simulation.cluster.advance(3)
        shown = simulation.crdt_clients.ask(0, "HGET key name", HASH, "x")
        assert isinstance(shown, bytes)
        self.assertEqual(int(shown) % WRITTEN, 0)
