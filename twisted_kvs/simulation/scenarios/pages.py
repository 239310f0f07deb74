"""
Scenarios in which several sides of a partition change the same large collection.

A collection that outgrows its key keeps its items in a tree of pages, and a page that
grows too large is split.

Rules: R34, garbage collection in CRDTs; R45, eviction; R47, pages.
"""

from __future__ import annotations

from random import Random

from attrs import define

from twisted_kvs.simulation.faults.injector import FaultInjector
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.clients import Clients
from twisted_kvs.simulation.workloads.crdt_clients import FORMS, NAMES, CrdtClients

from .evictions import EvictionScenarios
from .replication import REPLICATED_S, REPORTED_S


@define(eq=False, repr=False, slots=False)
class PageScenarios:
    """Nodes split pages and begin trees without knowing of each other."""

    _testbed: Testbed
    _injector: FaultInjector
    _clients: Clients
    _crdts: CrdtClients
    _evictions: EvictionScenarios

    def _act(self, node: int, rng: Random) -> None:
        """Maybe delete, overwrite, expire or shrink a CRDT; then mostly add items."""
        clients, chance = self._crdts, rng.random()
        key = clients.key(0)
        if chance < 0.15:
            clients.ask(node, "DEL key", key)
        elif chance < 0.22:
            clients.overwrite_crdt(node, 0)
        elif chance < 0.32:
            clients.ask(node, "PEXPIRE key life", key)
        elif chance < 0.5:
            clients.remove_all(node, key, "".join(rng.sample(NAMES, rng.randint(1, 8))))
        if rng.random() < 0.75:
            clients.add_all(node, key, "".join(rng.sample(NAMES, rng.randint(1, 6))))
        if self._testbed.cluster.settings.evicts and rng.random() < 0.2:
            self._evictions.evict_crdts(node)

    @operation
    def grow_on_both_sides(self, node: int, draw: int) -> None:
        """Both sides of two partitions in a row fill, empty and delete one CRDT."""
        rng, testbed = Random(draw), self._testbed
        self._act(node, rng)
        for first in node, node + rng.randrange(2):
            testbed.cluster.advance(rng.choice((0.05, REPLICATED_S)))
            self._injector.cut_off(first)
            for offset in rng.choices((0, 1), k=rng.randint(2, 4)):
                self._act(first + offset, rng)
            self._injector.heal()

    @operation
    def delete_beside_eviction(self, node: int, draw: int) -> None:
        """
        One side of a partition reads, renews or changes a CRDT.  The other side evicts
        it, and deletes or changes it before or afterwards.
        """
        rng, testbed, crdts = Random(draw), self._testbed, self._crdts
        key = crdts.key(0)
        crdts.add_all(node, key, NAMES[: rng.choice((2, 6))])
        crdts.ask(node, f"PEXPIRE key {10**8 + draw}", key)
        testbed.cluster.advance(REPLICATED_S)
        self._injector.cut_off(node)
        testbed.cluster.advance(REPORTED_S)
        uses = "TOUCH key", f"PEXPIRE key {10**9 + draw}", FORMS[key][0]
        crdts.ask(node + 1, rng.choice(uses), key, "x")
        for may_evict in True, rng.random() < 0.3:
            for form in "DEL key", FORMS[key][0], FORMS[key][-1]:
                if rng.random() < 0.4:
                    crdts.ask(node, form, key, rng.choice("xy"))
            if may_evict and testbed.cluster.settings.evicts:
                self._evictions.evict_crdts(node)
        testbed.cluster.advance(1)
        self._injector.heal()
        testbed.cluster.advance(REPORTED_S)

    @operation
    def delete_while_folding(self, node: int) -> None:
        """
        One side of a partition adds to a CRDT, and merges its old writers.  The other
        side has restarted and so merges no writers; it deletes the CRDT.
        """
        testbed, crdts, key = self._testbed, self._crdts, self._crdts.key(0)
        for names in NAMES, "y":
            crdts.add_all(node, key, names)
            crdts.add(node, 0, "y")
            for at in range(len(testbed.names)):
                self._injector.restart(at)
            testbed.cluster.advance(REPORTED_S)
        self._injector.cut_off(node)
        self._injector.restart(node)
        for _ in range(2):
            crdts.add(node + 1, 0)
        crdts.ask(node, "DEL key", key)
        self._injector.heal()
        testbed.cluster.advance(REPORTED_S)

    @operation
    def change_before_pages_arrive(self, node: int, draw: int) -> None:
        """
        A node changes a CRDT, and misses the next changes.  Then it gets the push of a
        later change by a third node, and changes the CRDT before it can pull the
        missed changes.
        """
        rng, testbed, injector = Random(draw), self._testbed, self._injector
        self._act(node, rng)
        testbed.cluster.advance(0.1)
        injector.cut_off(node)
        for _ in range(rng.randint(1, 2)):
            self._act(node + 1, rng)
        testbed.cluster.advance(0.1)
        injector.heal()
        injector.cut(node, node + 1)
        # Requests still reach the node, but it cannot send its own.
        injector.cut_one_way(node, node + 2)
        self._clients.watch(draw, node, True)
        for offset in 2, 0, 0:
            self._act(node + offset, rng)
            self._clients.readers.read()
        injector.heal()
