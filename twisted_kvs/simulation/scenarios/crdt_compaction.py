"""
Scenarios in which CRDTs are changed while compaction drops their history.

Rules: R10, floor and full join; R34, garbage collection in CRDTs.
"""

from __future__ import annotations

from random import Random

from attrs import define

from twisted_kvs.core.versions import visible
from twisted_kvs.simulation.checks.crdts import COUNTER, HASH, SET
from twisted_kvs.simulation.faults.injector import FaultInjector
from twisted_kvs.simulation.model.crdt_spec import numbers_of
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.workloads.crdt_clients import NAMES, CrdtClients
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.values import durable_values

from .replication import COMPACTED_S, REPLICATED_S, REPORTED_S

PULLED_S = 2.0
"""The wait after a partition until the replicas have pulled a proxy's writes."""


@define(eq=False, repr=False, slots=False)
class CrdtScenarios:
    """Nodes change a CRDT while others compact it or forget its old writers."""

    _testbed: Testbed
    _injector: FaultInjector
    _crdt_clients: CrdtClients

    def __attrs_post_init__(self) -> None:
        self._advance = self._testbed.cluster.advance

    def _delete(self, node: int, key: int) -> None:
        self._crdt_clients.ask(node, "DEL key", self._crdt_clients.key(key))

    @operation
    def change_on_both_sides(self, node: int, draw: int) -> None:
        """Both sides of a short partition change the same CRDTs."""
        self._crdt_clients.change_crdts_at_all(draw)
        self._injector.cut_off(node)
        for offset in range(1, 4):
            self._crdt_clients.change_crdts_at_all(draw + offset)
        self._injector.heal()

    @operation
    def race_ttls(self, node: int, draw: int) -> None:
        """The sides of a partition overwrite, reset or renew a counter."""
        rng = Random(draw)
        for _ in range(3):
            self._race_ttls(node, rng)

    def _race_ttls(self, node: int, rng: Random) -> None:
        ask = self._crdt_clients.ask
        count, write = "INCRBY key power", "SET key number"
        ask(node, count, COUNTER)
        self._advance(REPLICATED_S)
        self._injector.cut_off(node)
        # Mostly give the earlier write the longer TTL, which must lose with its value.
        sides = rng.sample((node, node + 1), 2)
        for side, ttl_ms in zip(sides, (10**7, 10**6), strict=True):
            forms = rng.choice([[write]] * 3 + [[count], ["DEL key", count], []])
            if not forms or rng.random() < 0.8:
                forms.append(f"PEXPIRE key {rng.choice((900, ttl_ms, ttl_ms))}")
            for form in forms:
                ask(side, form, COUNTER)
            self._advance(0.01)  # The model lets either of two close writes win.
        self._injector.heal()
        self._advance(PULLED_S)

    @operation
    def race_field_ttls(self, node: int, draw: int) -> None:
        """Both sides of a partition change fields, before and after they expire."""
        rng, crdts = Random(draw), self._crdt_clients
        names = NAMES[:4]

        def change(side: int, *forms: str) -> None:
            for name in names:
                if form := rng.choice(forms):
                    span = str(rng.choice((1000, 10**6, 10**7)) + draw)
                    crdts.ask(side, form.replace("span", span), HASH, name)

        renew, count = "HPEXPIRE key span FIELDS 1 name", "HINCRBY key name power"
        change(node, count, "HSET key name number")
        change(node, renew, *["HPEXPIRE key 5000 FIELDS 1 name"] * 2, "")
        self._advance(REPLICATED_S)
        self._injector.cut_off(node)
        for side in rng.sample((node, node + 1), 2):
            change(side, renew, renew, count, "", "")
        self._advance(4)
        change(node + rng.randrange(2), count, count, "HDEL key name", "", "", "")
        self._injector.heal()
        self._advance(PULLED_S)

    @operation
    def empty_from_both_sides(self, node: int) -> None:
        """Each side of a partition removes the members that the other side keeps."""
        names = NAMES if self._crdt_clients.has_pages else NAMES[:2]
        self._crdt_clients.add_all(node, SET, names)
        self._advance(REPLICATED_S)
        self._injector.cut_off(node)
        for offset in range(2):
            self._crdt_clients.remove_all(node + offset, SET, names[offset::2])
        self._injector.heal()

    @operation
    def restart_and_count(self, key: int, times: int) -> None:
        """Restart all nodes and add to a CRDT, repeatedly, to give it many writers."""
        for _ in range(times):
            for node in range(len(self._testbed.names)):
                self._injector.restart(node)
            self._advance(REPLICATED_S)
            self._crdt_clients.add(0, key)
        self._advance(REPORTED_S)

    @operation
    def fold_in_partition(self, node: int, key: int) -> None:
        """
        One side of a partition merges the old writers of a CRDT into one, while the
        other side restarts and adds to it.
        """
        self.restart_and_count(key, 2)
        self._injector.cut_off(node)
        self._injector.restart(node)
        for offset in (0, 1, 1):
            self._crdt_clients.add(node + offset, key)
        self._injector.heal()

    @operation
    def change_at_removed_member(self, node: int, key: int) -> None:
        """
        A member is cut off and removed; it changes a CRDT that the others delete, and
        returns.
        """
        self._crdt_clients.add(node, key)
        self._advance(REPLICATED_S)
        self._injector.cut_off(node)
        self._crdt_clients.add(node, key, "y")
        self._injector.view(node + 1, node)
        self._delete(node + 1, key)
        self._advance(self._testbed.cluster.settings.leaving_s + COMPACTED_S)
        self._injector.heal()
        self._injector.join(node + 1, node)

    @operation
    def change_in_old_backup(self, node: int, key: int) -> None:
        """
        A node starts from an old backup, and changes a CRDT deleted since.  A replica
        that has compacted the delete must never show the deleted item again.
        """
        self._crdt_clients.add(node, key)
        self._advance(REPLICATED_S)
        self._injector.backup(node)
        self._delete(node, key)
        self._advance(COMPACTED_S)
        witnesses = self._have_compacted(name := self._crdt_clients.key(key))
        self._injector.cut_off(node)
        self._injector.restore(node)
        self._crdt_clients.add(node, key, "y")
        self._injector.heal()
        self._advance(PULLED_S)
        for process in self._testbed.cluster.processes:
            if process in witnesses and process.node.replica.holds_all:
                read = durable_values(process.node)
                whole = self._testbed.monitor.pages.whole(visible(read(name)), read)
                self._testbed.events["changed in an old backup"] += 1
                if "x" in numbers_of(whole):
                    problem = f"{process.name} shows a deleted item of {name} again"
                    raise Violation("merging", problem)

    def _have_compacted(self, key: str) -> list[Process]:
        """Return the replicas with all writes, if nothing is left of a key anywhere."""
        testbed, cluster = self._testbed, self._testbed.cluster
        disks = [disk for name in testbed.names for disk in testbed.disks(name)]
        if any(row.key == key for disk in disks for row in disk.rows()):
            return []
        return [
            process
            for process in cluster.processes
            if testbed.has_all(process.node) and not process.node.replica.cuts.heard
        ]
