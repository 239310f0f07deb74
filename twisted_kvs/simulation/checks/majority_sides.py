"""
Checks that in a partition only the majority changes majority keys, and serves them.

* A side without the majority changes no such key, not even by an eviction or a renewal.
* A healthy majority answers for these keys, even if it lacks writes of other keys.
  Healthy means that its nodes reach each other, have one view and no fault, and that
  its replicas have every write of these keys.

The checker derives the sides from the network and the running processes, never from a
node's belief about which members are alive.

Rule: R53, majority keys.
"""

from __future__ import annotations

from itertools import islice, permutations

from twisted_kvs.core.causality import Name, actor_name
from twisted_kvs.simulation.excuses.destruction import vv_on
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.promises import NO_VOTE, SETTLED_S
from twisted_kvs.simulation.model.jobs import QueueCall
from twisted_kvs.simulation.model.oracle import Write, covered, joined
from twisted_kvs.simulation.violation import Violation

from .facts import Facts

PREFIX, CHECKER = "major.", "majority"


class MajoritySides:
    """Tracks the sides of partitions, and checks each write of a majority key."""

    def __init__(self, facts: Facts) -> None:
        self._cluster, self._oracle = facts.cluster, facts.oracle
        self._timeline, self._verdicts = facts.timeline, facts.verdicts
        self.written_at: dict[Write, float] = {}
        self._checked_count = 0
        self._topology: object = None
        """The blocked connections and the views, from which the sides follow."""
        self._minority_since: dict[Name, float] = {}
        self._healthy_since: dict[Name, float] = {}

    def on_time_step(self) -> None:
        """
        Check that no new write of a majority key comes from a minority.  Call this
        after every time step.
        """
        cluster, now = self._cluster, self._timeline.now
        views = {name: node.members.view for name, node in cluster.nodes.items()}
        if (topology := (set(cluster.network.faults.cuts), views)) != self._topology:
            self._topology, self._healthy_since = topology, {}
            self._minority_since = {
                name: self._minority_since.get(name, now)
                for name in views
                if not self._has_majority(name)
            }
        writes = self._oracle.writes.values()
        for write in islice(reversed(writes), len(writes) - self._checked_count):
            if write.key.startswith(PREFIX):
                self.written_at[write] = now
                self._check_write(write)
        self._checked_count = len(writes)

    def _side(self, name: Name) -> list[Name]:
        """List the running nodes that a node reaches, directly or through others."""
        side, cuts = [name], self._cluster.network.faults.cuts
        for node in side:
            side += [
                other
                for other in self._cluster.nodes
                if other not in side and not {(node, other), (other, node)} <= cuts
            ]
        return side

    def _has_majority(self, name: Name) -> bool:
        order = self._cluster.nodes[name].members.view.order or (name,)
        voters = set(order).intersection(self._side(name))
        return 2 * len(voters) + (order[0] in voters) > len(order)

    def _check_write(self, write: Write) -> None:
        is_evict = write.dot in self._oracle.evictions
        # Skip seals and CRDTs: compaction writes them, too, and changes no value.
        if not is_evict and (write.ts < 0 or write.key in self._oracle.crdt_keys):
            return
        name, now = actor_name(write.actor), self._timeline.now
        minority_s = now - self._minority_since.get(name, now)
        # Excuse a pause: with a frozen clock, a node uses its votes for too long.
        excuse = self._timeline.find([Cause.PAUSE], since=now - SETTLED_S, node=name)
        is_judged = self._verdicts.judges(f"{CHECKER}: one side", excuse)
        if is_judged and minority_s > SETTLED_S:
            action = f"{name} {'evicts' if is_evict else 'writes'} {write.key}"
            raise Violation(CHECKER, f"{action}, {minority_s:.1f} s without a majority")

    def record_healthy_majority(self) -> None:
        """Record which nodes are in a healthy majority; too slow for each time step."""
        self._healthy_since = {
            name: self._healthy_since.get(name, self._timeline.now)
            for name in self._cluster.nodes
            if name not in self._minority_since
            and self._is_healthy_majority(self._side(name))
        }

    def _is_healthy_majority(self, side: list[Name]) -> bool:
        cluster = self._cluster
        inside = [one for one in cluster.processes if one.name in side]
        replicas = list(filter(self._timeline.has_all_data, inside))
        side_vv = joined(*[vv_on(one.disk) for one in replicas])
        away_vv = joined(*[vv_on(d) for n, d in cluster.disks.items() if n not in side])
        return (
            bool(replicas)
            and cluster.network.faults.cuts.isdisjoint(permutations(side, 2))
            and len({one.node.members.view for one in inside}) == 1
            and all(covered(w, side_vv) for w in self.written_at if covered(w, away_vv))
        )

    def check_served(self, call: QueueCall) -> None:
        """Check that a command got no error from a node in a healthy majority."""
        assert call.node is not None
        since, find = call.sent - SETTLED_S, self._timeline.find
        if self._healthy_since.get(call.node, call.sent) > since:
            return
        if any(find(NO_VOTE, since=since, node=n) for n in self._side(call.node)):
            return
        if self._verdicts.judges(f"{CHECKER}: served", None) and call.error:
            problem = "a majority has all writes of its keys, and refuses"
            raise Violation(CHECKER, f"{problem} {call}")
