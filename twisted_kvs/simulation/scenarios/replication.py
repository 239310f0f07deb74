"""
Scenarios for the replication rules: operations that lead to a rare state.

A long removal (exile), a lost write or a full join take several faults in a certain
order, which random draws seldom hit.  Each scenario is one operation, drawn like any
other, with everything else going on around it.

Rules: R7, a pull is one atomic delta; R10, floor and full join; R12, stable;
R15, roles; R26, feed; R28, lost writes.
"""

from __future__ import annotations

import functools

from twisted_kvs.core.causality import Name, VersionVector, leq, meet
from twisted_kvs.core.names import name_order
from twisted_kvs.core.replica.records.cuts import below
from twisted_kvs.simulation.faults.injector import (
    PROMOTION_S,
    STRIKE_WAIT_S,
    FaultInjector,
)
from twisted_kvs.simulation.model.oracle import joined
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.workloads.clients import Clients

REPLICATED_S = 0.3
"""The wait for a write to be acknowledged and reach connected nodes."""
READ_MS = 60
"""The wait for the answer to a read."""
SLOW_MS = 250
SUCCESSOR_READY_S = 2.0
"""The wait until a new replica has asked all other nodes, even over a slow network."""
REPLACED_S = 5.0
"""The wait for unreachable replicas to be believed dead and replaced."""
REPORTED_S = 3.0
"""The wait until all members have reported to every node that they can reach."""
COMPACTED_S = 6.0
"""The wait for a tombstone to be compacted."""
SNAPSHOT_CLOSINGS = 6
"""How often the snapshots are closed while a node copies all data from its peers."""
FAST_READER = 2
"""The index of the feed's reader that gets all keys in large batches."""
FEED_PAGES = 3
"""The number of feed pages that this reader gets to catch up."""


class Scenarios:
    """Faults and requests in a fixed order."""

    def __init__(
        self, testbed: Testbed, clients: Clients, injector: FaultInjector
    ) -> None:
        self.testbed = testbed
        self.clients = clients
        self.injector = injector
        self.cluster, self.names, self.at = testbed.cluster, testbed.names, testbed.at
        self.events, self.monitor = testbed.events, testbed.monitor

    @operation
    def readd_on_both_sides(self, one: int, target: int) -> None:
        """Both sides of a partition remove and add the same member."""
        other, third = one + 1, target + 1
        self.injector.cut_off(one)
        self.injector.view(one, third)
        self.injector.view(other, target)
        self.cluster.advance(0.7)
        self.injector.view(one, target)
        self.injector.join(other, target)
        self.cluster.advance(0.7)
        self.injector.heal()

    @operation
    def return_after_compaction(self, target: int, key: int) -> None:
        """A member is removed, and returns after the others have compacted a delete."""
        name = self.at(target)
        others = [n for n in self.names if n != name and n in self.cluster.nodes]
        if not others or name not in self.cluster.nodes:
            return
        self.clients.put(0, target, key)
        self.cluster.advance(1.0)
        self.leave(target)
        self.injector.partition(1 << self.names.index(name))
        self.clients.put(1, target, key + 1)
        at = self.names.index(others[0])
        self.injector.view(at, target)
        self.cluster.advance(0.7)
        self.clients.delete_and_compact(at, key)
        self.cluster.advance(self.cluster.settings.leaving_s + COMPACTED_S)
        is_removed = name not in self.cluster.nodes[others[0]].members.view.members
        is_ahead = self._has_only_copy(name)
        self.injector.heal()
        self.injector.join(at, target)
        self.cluster.advance(0.7)
        self.events["exiled"] += is_ahead and is_removed

    @operation
    def lose_only_copy(self, target: int, key: int, found: bool = False) -> None:
        """The only disk with a write is lost; ``found`` restores it."""
        self.injector.cut_off(target)
        self.clients.put(0, target, key)
        self.cluster.advance(1.0)
        self.injector.backup(target)
        self.leave(target)
        self.injector.wipe(target)
        self.injector.heal()
        self.injector.start(target)
        self.clients.put(0, target + 1, key + 1)
        self.cluster.advance(self.cluster.settings.lost_after_s + REPORTED_S)
        if found:
            self.injector.restore(target)

    @operation
    def give_up_on_both_sides(self, alone: int, key: int) -> None:
        """
        The sides of a partition remove each other, and give up writes that only the
        other side has, such as a delete.
        """
        self.clients.put(1, alone + 1, key)
        self.cluster.advance(REPLICATED_S)
        self.injector.cut_off(alone)
        self.cluster.advance(REPLACED_S)
        self.clients.delete_and_compact(alone, key)
        for offset in range(1, len(self.names)):
            self.injector.view(alone, alone + offset)
        self.injector.view(alone + 1, alone)
        settings = self.cluster.settings
        self.cluster.advance(settings.leaving_s + COMPACTED_S)
        # The payload of this client names the delete and its seal.
        self.clients.get(0, alone, key)
        self.cluster.advance(REPLICATED_S)
        self.clients.put(0, alone + 1, key + 1)
        self.cluster.advance(settings.lost_after_s + REPORTED_S)
        self.injector.heal()
        self.cluster.advance(REPLACED_S)

    def _has_only_copy(self, name: Name) -> bool:
        """Return whether a node has a write that no other node has."""
        nodes = self.cluster.nodes
        durable = [node.replica.durable for n, node in nodes.items() if n != name]
        # Leave out the writes that the other nodes have given up as lost.
        others = [below(one.vv, one.cuts) for one in durable]
        return name in nodes and not leq(
            nodes[name].replica.durable.vv, joined(*others)
        )

    @operation
    def isolate_proxies(self, key: int) -> None:
        """Clients read at proxies that are cut off from all replicas."""
        proxies = self.testbed.proxies()
        at = self.compacting_replica()
        if len(proxies) < 2 or at is None:
            return
        self.clients.put(0, at, key)
        self.cluster.advance(1.5)
        self.injector.partition(sum(1 << self.names.index(name) for name in proxies))
        self.cluster.advance(REPLACED_S)
        for client, name in enumerate(proxies):
            self.clients.get(client, self.names.index(name), key)
        self.cluster.advance(REPLICATED_S)
        self.injector.heal()

    @operation
    def copy_without_snapshots(self, node: int, key: int) -> None:
        """
        A node with an empty disk copies all data from peers that keep closing their
        snapshots.

        Meanwhile clients write and delete, and the others compact that.
        """
        for index in range(len(self.names)):
            self.injector.partition(1 << index)
        # All write all keys, so that there are many versions of many actors.
        for number in range(len(self.clients.keys)):
            self.clients.write_at_all_nodes(key + number)
            self.cluster.advance(1.0)
        self.injector.heal()
        self.cluster.advance(REPORTED_S)
        self.injector.replace(node)
        for number in range(SNAPSHOT_CLOSINGS):
            self.cluster.advance(STRIKE_WAIT_S / 5, until=lambda: self._receives(node))
            self.cluster.advance(0.002 * (1 + number % 3))
            for offset in range(1, len(self.names)):
                self.injector.close_snapshots(node + offset)
            self.clients.delete(1, node + 1, key + number)
            self.clients.put(0, node + 2, key + number)

    def _receives(self, node: int) -> bool:
        running = self.cluster.nodes.get(self.at(node))
        return (
            running is not None
            and running.replication.delta_receiver.receiving_from is not None
        )

    @operation
    def remove_all_replicas(self, at: int, key: int) -> None:
        """
        All replicas are removed one after the other, while they run.

        The nodes that replace them must not serve before they have what all old
        replicas had.
        """
        self.injector.heal()
        self.injector.end_noise()
        self.clients.put(0, at, key)
        self.cluster.advance(REPLICATED_S)
        nodes = self.cluster.nodes
        replicas = [
            n for n in self.names if n in nodes and nodes[n].replication.standing.serves
        ]
        # Use the roles of the last gossip round: a cut-off node has served on its side.
        promoted = [
            n
            for n in self.names
            if n in nodes and not nodes[n].replication.standing.was_replica
        ]
        agree = len({node.members.view for node in nodes.values()}) == 1
        # A successor does not wait for a replica that was silent, as after a pause.
        heard = all(
            nodes[h].members.heard_lately(r) for h in promoted for r in replicas
        )
        if not (replicas and promoted and agree and heard and self.monitor.is_strict):
            return
        # Slow the network, so that the data may come after everything else that a
        # successor waits for.
        self.injector.delay(SLOW_MS)
        # A replica that restarted in a partition may be the source of the successors.
        others = [n for name, n in nodes.items() if name not in (*replicas, *promoted)]
        sources = [n for n in others if not all(map(n.members.heard_lately, replicas))]
        sources += [nodes[name] for name in replicas]
        had = functools.reduce(meet, (one.replica.durable.vv for one in sources))
        for name in replicas:
            self.injector.view(self.names.index(promoted[0]), self.names.index(name))
            self._watch_successors(promoted, had, seconds=READ_MS / 1000)
        self._watch_successors(promoted, had, seconds=SUCCESSOR_READY_S)
        self.injector.end_noise()

    def _watch_successors(
        self, successors: list[Name], had: VersionVector, *, seconds: float
    ) -> None:
        def check() -> bool:
            for name in successors:
                node = self.cluster.nodes[name]
                if node.replication.standing.serves:
                    vv = node.replica.durable.vv
                    assert leq(had, vv), f"{name} serves and lacks {had}: it has {vv}"
            return False

        with checking("stability"):
            self.cluster.advance(seconds, until=check)

    @operation
    def pull_from_twins(self, node: int, other: int) -> None:
        """Twins accept writes, which a node that was cut off from them then pulls."""
        self.injector.twin(node, True)
        self.injector.cut(node, other if self.at(node) != self.at(other) else node + 1)
        for client in range(6):
            self.clients.put(client, node, client)
            self.cluster.advance(0.005)
        self.injector.heal()

    @operation
    def drop_writes_at_proxy(self, node: int, key: int) -> None:
        """
        A cut-off proxy stores writes, and drops them once all replicas but one have
        fetched them.  That replica is unreachable meanwhile, and then returns.
        """
        proxies = self.testbed.proxies()
        at = self.compacting_replica()
        if not proxies or at is None or len(self.names) < 3:
            return
        # Avoid the first proxy: it would replace the replica that is away.
        index = self.names.index(proxies[-1 - node % len(proxies)])
        self.clients.put(0, at, key)
        self.cluster.advance(REPLICATED_S)
        self.injector.partition(1 << index)
        self.clients.forget(1)
        self.clients.put(1, index, key)
        self.clients.until_answered(self.clients.sessions[1])
        self.clients.put(2, at, key)
        self.cluster.advance(REPORTED_S / 2)
        self.injector.heal()
        self.injector.partition(1 << at)
        self.cluster.advance(2 * PROMOTION_S + self.cluster.settings.demotion_s)
        self.injector.heal()
        self.cluster.advance(REPLICATED_S)

    @operation
    def restore_deleted_key(self, node: int, key: int) -> None:
        """
        A node is restored from a backup with a key whose delete is compacted.

        A reader of the feed has that key, too, and was away meanwhile.
        """
        self.clients.put(0, node, key)
        self.cluster.advance(REPLICATED_S)
        self.injector.backup(node)
        self.leave(node)
        self.delete(node, key)
        self.cluster.advance(COMPACTED_S)
        self.injector.restore(node)
        self.cluster.advance(REPLICATED_S)

    def leave(self, at: int) -> None:
        """Let a reader of the feed receive what a node has, and then fall behind."""
        for _ in range(FEED_PAGES):
            self.clients.watch(FAST_READER, at, False)
            self.clients.readers.read()

    def compacting_replica(self, *, but: Name | None = None) -> int | None:
        """Return the index of the replica that compacts deletes if ``but`` is gone."""
        nodes = self.cluster.nodes.values()
        replicas = [n.me for n in nodes if n.members.is_replica and n.me != but]
        if not replicas:
            return None
        return self.names.index(min(replicas, key=name_order))

    def delete(self, at: int, key: int, *, heard_s: float = REPLICATED_S) -> None:
        """Let a client read a key at a node and delete it."""
        self.clients.get(2, at, key)
        self.clients.advance(READ_MS)
        self.clients.delete(2, at, key)
        self.cluster.advance(heard_s)
