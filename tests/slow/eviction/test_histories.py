"""Short simulator histories with evictions (R45), which all checkers must pass."""

from __future__ import annotations

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.settings import PageSize
from twisted_kvs.core.versions import visible
from twisted_kvs.simulation.checks.crdts import COUNTER, HASH, KEYS
from twisted_kvs.simulation.histories import SETTINGS
from twisted_kvs.simulation.model.crdt_spec import WRITTEN, Numbers, numbers_of
from twisted_kvs.simulation.notation import parse
from twisted_kvs.simulation.scenarios.evictions import CAP_BYTES
from twisted_kvs.simulation.simulation import Simulation

_STABLE_START_VALUE = list(parse("overwrite_crdt node=n0; advance milliseconds=2500"))
_ONE_INCREMENT = ("change_crdt", 0, 6)


class StartValueTests(SynchronousTestCase):
    """The key of a counter has only a plain value, which a node evicts by a seal."""

    def shown_after(
        self,
        *history: tuple[object, ...],
        k: int = 2,
        keys: int = 1,
    ) -> Numbers:
        """Run a history on two nodes; return what the counter shows after a heal."""
        simulation = Simulation(
            SETTINGS["ordinary"], nodes=2, k=k, keys=keys, older=False
        )
        self.patch(simulation.crdt_clients, "keys", KEYS[:keys])
        for operation in (
            *history,
            *parse("advance milliseconds=1000; heal; advance milliseconds=2500"),
        ):
            simulation.step(operation)
        testbed = simulation.testbed
        oracle = testbed.monitor.oracle
        evictions = [w for w in oracle.by_key[COUNTER] if w.dot in oracle.evictions]
        self.assertEqual([write.ts < 0 for write in evictions], [True])
        shown = visible(testbed.cluster.disks[testbed.at(0)].stored(COUNTER))
        # The final checks delete all CRDTs.
        simulation.run([], brief=True)
        return numbers_of(shown.value if shown else None)

    def test_written_over_http(self) -> None:
        """The only replica evicts the value of a PUT, which is then gone."""
        shown = self.shown_after(
            *parse(
                "batch node=n0; overwrite_crdt node=n0; advance milliseconds=2500; "
                "evict_crdts node=n4"
            ),
            k=1,
        )
        self.assertEqual(shown, {})

    def test_written_after_increments(self) -> None:
        """A replica evicts the value of a pipeline that ends with SET."""
        shown = self.shown_after(
            *parse(
                "change_crdts_at_all draw=316; advance milliseconds=2500; "
                "evict_crdts node=n2"
            ),
            k=3,
            keys=2,
        )
        self.assertEqual(shown, {})

    def test_later_increment(self) -> None:
        """An increment after the eviction starts from zero."""
        shown = self.shown_after(
            *_STABLE_START_VALUE, *parse("evict_crdts node=n0"), _ONE_INCREMENT
        )
        self.assertEqual(shown, {"": 1})

    def test_concurrent_increment(self) -> None:
        """An increment that is concurrent with the eviction keeps the start value."""
        shown = self.shown_after(
            *_STABLE_START_VALUE,
            *parse("partition members=n0; evict_crdts node=n1"),
            _ONE_INCREMENT,
        )
        self.assertEqual(shown, {"": WRITTEN + 1})


class DeleteTests(SynchronousTestCase):
    """The model of CRDTs judges deletes in a partition."""

    def play(self, key: str, *history: tuple[object, ...]) -> Simulation:
        settings = replace(
            SETTINGS["ordinary"],
            data_bytes_max=CAP_BYTES,
            eviction_policy="allkeys-lru",
            page_size=PageSize(items=1),
            retire_interval_s=0.5,
            writers_kept=1,
        )
        simulation = Simulation(settings, nodes=2, k=2, keys=1, older=False)
        self.patch(simulation.crdt_clients, "keys", [key])
        simulation.run(list(history), brief=True)
        return simulation

    def test_beside_evictions(self) -> None:
        """For each type, with and without pages."""
        for at, key in enumerate(KEYS):
            history = [("delete_beside_eviction", n, 6 * at + n) for n in range(6)]
            self.assertGreater(self.play(key, *history).testbed.events["evicted"], 0)

    def test_while_a_page_folds(self) -> None:
        """The deleted count of an old writer does not return."""
        simulation = self.play(HASH, *parse("delete_while_folding node=n1"))
        self.assertGreater(simulation.testbed.events["joins judged"], 0)
