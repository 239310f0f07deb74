"""
Operations that each cause the one sequence of events in which a rule once had a hole.

They are not drawn.  Written histories name them like any other operation, and the same
checkers judge them.
"""

from __future__ import annotations

from twisted_kvs.core.causality import Name, leq
from twisted_kvs.simulation.faults.injector import STRIKE_WAIT_S
from twisted_kvs.simulation.model.linearizability import LIFE_S, LUA
from twisted_kvs.simulation.scenarios.crdt_compaction import PULLED_S
from twisted_kvs.simulation.scenarios.replication import (
    COMPACTED_S,
    REPLACED_S,
    REPLICATED_S,
    REPORTED_S,
)
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.testbed import operation
from twisted_kvs.simulation.violation import Violation, checking
from twisted_kvs.simulation.world.redis_client import encode_command

SLOW_DISK_MS = 900
FROZEN_MS = 2000
FORGOTTEN_S = 12.0
"""The wait for a healthy cluster to compact a tombstone."""


@operation
def send_only_vectors(sim: Simulation, node: int, key: int) -> None:
    """
    A member writes concurrently with a delete, and only its version vectors get out
    (H17).

    The member receives everything, also the delete, but no other node receives
    anything from it.  Then a single answer of it arrives, and no more for some
    time.
    """
    name = sim.testbed.at(node)
    at = sim.scenarios.compacting_replica(but=name)
    if at is None or name not in sim.cluster.nodes:
        return
    sim.clients.put(0, at, key)
    sim.cluster.advance(REPLICATED_S)
    others = [other for other in sim.names if other != name]
    for other in others:
        sim.injector.block(name, other, "one way")
    sim.clients.forget(1)
    sim.clients.put(1, node, key)
    sim.clients.until_answered(sim.clients.sessions[1])
    sim.scenarios.delete(at, key)
    pair = (name, sim.testbed.at(at))
    sim.cluster.network.faults.cuts.discard(pair)
    _until_said(sim, pair, "HelloAnswer")
    sim.injector.block(*pair, "one way")
    sim.cluster.advance(_forgets_s(sim))
    sim.injector.heal()


@operation
def hear_of_missing_write(sim: Simulation, node: int, key: int) -> None:
    """
    A replica is about to compact a tombstone when a payload names a write of that
    key which it cannot fetch: the client has made it at a cut-off node (H18).
    """
    name = sim.testbed.at(node)
    at = sim.scenarios.compacting_replica(but=name)
    if at is None or name not in sim.cluster.nodes:
        return
    sim.clients.put(0, at, key)
    sim.cluster.advance(REPLICATED_S)
    sim.scenarios.delete(at, key)
    sealer = sim.cluster.nodes.get(sim.testbed.at(at))
    if sealer is None:
        return
    known = sealer.replica.applied.vv
    sim.cluster.advance(
        REPORTED_S, until=lambda: leq(known, sealer.replication.compactor.stable)
    )
    sim.injector.partition(1 << sim.names.index(name))
    sim.clients.forget(1)
    sim.clients.put(1, node, key)
    sim.clients.until_answered(sim.clients.sessions[1])
    sim.clients.put(1, at, key + 1)
    sim.cluster.advance(_forgets_s(sim))
    sim.injector.heal()


@operation
def delete_during_commit(sim: Simulation, node: int, key: int) -> None:
    """
    A proxy hears of a delete while it still stores an older write (H20).

    The others must not compact the delete before they have that write.
    """
    index, at = _proxy(sim, node), sim.scenarios.compacting_replica()
    if index is None or at is None:
        return
    proxy = sim.cluster.nodes[sim.names[index]]
    sim.clients.put(0, at, key)
    sim.cluster.advance(REPLICATED_S)
    sim.injector.partition(1 << index)
    sim.injector.slow(index, SLOW_DISK_MS)
    sim.clients.forget(1)
    sim.clients.put(1, index, key)
    sim.cluster.advance(STRIKE_WAIT_S, until=lambda: not proxy.replica.idle)
    sim.injector.heal()
    sim.scenarios.delete(at, key, heard_s=0.0)
    sim.cluster.advance(_forgets_s(sim))
    sim.injector.slow(index, 0)


@operation
def restart_in_partition(sim: Simulation, alone: int, key: int) -> None:
    """
    A member is cut off and writes; all others restart, then one deletes a key.

    They compact the delete too early if they forget, by restarting, that the first
    member has not reported.
    """
    name = sim.testbed.at(alone)
    if name not in sim.cluster.nodes or len(sim.cluster.nodes) < 3:
        return
    sim.injector.partition(1 << sim.names.index(name))
    sim.clients.put(0, alone, key)
    sim.cluster.advance(0.3)
    for offset in range(1, len(sim.names)):
        sim.injector.restart(alone + offset)
    sim.cluster.advance(1.0)
    sim.clients.put(1, alone + 1, key)
    sim.cluster.advance(0.1)
    sim.clients.delete_and_compact(alone + 1, key)
    sim.cluster.advance(COMPACTED_S)
    sim.injector.heal()


@operation
def remove_during_write(sim: Simulation, node: int, key: int) -> None:
    """
    A node is removed before its last write has reached the others, which have
    deleted that key later.  When the write arrives, the key must stay deleted
    (R12).
    """
    at = _delete_without(sim, node, key)
    if at is None:
        return
    heir = sim.cluster.nodes.get(sim.testbed.at(at))
    if heir is None:
        return
    heard_at = heir.members.peer(sim.testbed.at(node)).heard_at
    sim.injector.view(at, node)
    sim.cluster.advance(_forgets_s(sim))
    sim.injector.heal()
    sim.cluster.advance(REPORTED_S)
    late = sim.cluster.clock.seconds() > heard_at + sim.cluster.settings.leaving_s
    if late or heir not in sim.cluster.nodes.values():
        return
    known, name = heir.replica.durable.vv, sim.clients.key(key)
    excuse = sim.monitor.stability.excuse(name, known)
    if not sim.monitor.verdicts.judges("stability", excuse):
        return
    right = sim.monitor.oracle.winner(name, known, seals=False)
    with checking("stability"):
        assert right is sim.monitor.oracle.winner(name, known) or (
            right and sim.monitor.oracle.may_hide(right)
        ), f"a seal has replaced {right} before the last write of a removed member"


@operation
def seal_without_loser(sim: Simulation, node: int, key: int) -> None:
    """
    A tombstone is compacted without the older, concurrent write of a node that was
    removed long before.  That node returns, and its write is shown (R9).

    A reader of the feed had received the write and the delete from that node, and
    is away until the tombstone is gone (R26).
    """
    at = _delete_without(sim, node, key)
    sealer = None if at is None else sim.cluster.nodes.get(sim.testbed.at(at))
    if at is None or sealer is None:
        return
    sim.scenarios.leave(node)
    seals = sealer.replication.compactor.seals
    sim.injector.view(at, node)
    sim.cluster.advance(
        sim.cluster.settings.leaving_s + COMPACTED_S,
        until=lambda: sealer.replication.compactor.seals > seals,
    )
    sim.injector.heal()
    sim.injector.join(at, node)
    sim.cluster.advance(COMPACTED_S)


@operation
def miss_seals(sim: Simulation, node: int, key: int) -> None:
    """
    Many keys are deleted.  A node is cut off before they are sealed, and writes
    one of them again.  So it pulls the seals, beside a concurrent write (R9).
    """
    at = sim.scenarios.compacting_replica(but=sim.testbed.at(node))
    sealer = None if at is None else sim.cluster.nodes.get(sim.testbed.at(at))
    if at is None or sealer is None:
        return
    sim.clients.fill_and_flush(0, at)
    deleted, compactor = sealer.replica.applied.vv, sealer.replication.compactor
    sim.cluster.advance(REPORTED_S, until=lambda: leq(deleted, compactor.stable))
    sim.injector.partition(1 << node % len(sim.names))
    sim.clients.put(1, node, key)
    sim.cluster.advance(REPORTED_S)
    sim.clients.batch(0, at, key)
    sim.injector.heal()
    sim.cluster.advance(REPORTED_S)


@operation
def write_at_isolated_proxy(sim: Simulation, node: int, key: int) -> None:
    """
    At a cut-off proxy, a client finds no value for a key that the replicas have,
    and writes one.  Just before, a client whose payload covers the replicas' value
    has written another key at that proxy (R13).
    """
    index, at = _proxy(sim, node), sim.scenarios.compacting_replica()
    if index is None or at is None:
        return
    sim.clients.put(0, at, key)
    sim.cluster.advance(REPORTED_S / 2)
    sim.injector.partition(1 << index)
    sim.clients.put(0, index, key + 1)
    sim.clients.until_answered(sim.clients.sessions[0])
    sim.clients.forget(1)
    for ask in (sim.clients.get, sim.clients.put):
        ask(1, index, key)
        sim.clients.until_answered(sim.clients.sessions[1])
    sim.injector.heal()


@operation
def remove_each_other(sim: Simulation, alone: int, dead: int) -> None:
    """
    Each side of a partition removes the other's nodes, and then a dead node.

    Afterwards some running node must still be a member. That need not hold if one
    side lacks an earlier view change: the sides then number their changes
    differently (R16).
    """
    views = {node.members.view for node in sim.cluster.nodes.values()}
    if len(sim.names) < 3 or len(views) > 1:
        return
    down = alone + 1 + dead % (len(sim.names) - 1)
    sim.injector.kill(down)
    sim.injector.partition(1 << alone % len(sim.names))
    sim.cluster.advance(REPLACED_S)
    one, gone = sim.testbed.at(alone), sim.testbed.at(down)
    sides = [one], [n for n in sim.names if n not in (one, gone)]
    for side, others in (sides, sides[::-1]):
        for name in (*others, gone):
            sim.injector.view(sim.names.index(side[0]), sim.names.index(name))
            sim.cluster.advance(0.7)
    nodes = sim.cluster.nodes
    apart = all(
        side[0] in nodes and nodes[side[0]].members.view.members == set(side)
        for side in sides
    )
    sim.injector.heal()
    sim.cluster.advance(COMPACTED_S)
    if apart and all(node.members.removed for node in nodes.values()):
        raise Violation("answers", "all nodes that run were removed")


@operation
def suspend_vm(sim: Simulation, node: int, key: int) -> None:
    """
    A virtual machine is paused, and a client writes elsewhere.

    Afterwards only the wall clock of the machine shows that its data is old (R25).
    """
    sim.injector.suspend(node, FROZEN_MS, frozen=True)
    sim.clients.put(0, node + 1, key + 1)
    sim.cluster.advance(FROZEN_MS / 1000)
    sim.clients.forget(1)
    sim.clients.get_with_max_staleness(1, node, key + 1)


@operation
def renew_deleted_value(sim: Simulation, node: int, key: int) -> None:
    """
    A client deletes a value, and then sets its TTL at a cut-off node that still has
    it.
    """
    ask = sim.redis_races.ask
    ask(node + 1, "SET key value", key)
    sim.injector.partition(1 << node % len(sim.names))
    ask(node + 1, "DEL key", key)
    _carry(sim, node + 1, node)
    ask(node, "EXPIRE key life", key)


@operation
def lock_in_partition(sim: Simulation, node: int, key: int) -> None:
    """
    A Redis client writes on one side of a partition, takes its session to the other
    side, and takes a lock there with SET and EXPIRE.
    """
    ask = sim.redis_races.ask
    sim.injector.partition(1 << node % len(sim.names))
    ask(node + 1, "SET key value", key + 1)
    _carry(sim, node + 1, node)
    ask(node, "SET key value", key)
    ask(node, "EXPIRE key life", key)


@operation
def renew_compacted_value(sim: Simulation, node: int, key: int) -> None:
    """
    A client sets a value's TTL at a cut-off proxy, after the value's delete was
    compacted.
    """
    ask, last = sim.redis_races.ask, len(sim.names) - 1
    sim.injector.partition(1 << last)
    ask(last, "SET key value", key)
    sim.injector.heal()
    sim.cluster.advance(4)
    ask(node % last, "DEL key", key)
    sim.cluster.advance(FORGOTTEN_S)
    sim.injector.partition(1 << last)
    ask(last, "EXPIRE key life", key)


@operation
def delete_during_long_step(sim: Simulation, node: int, key: int) -> None:
    """
    A transaction changes a value's TTL, and then computes.  Meanwhile an HTTP
    client deletes the value, and compaction has time to forget that.
    """
    testbed, clients, name = sim.testbed, sim.clients, sim.clients.key(key)
    clients.finish()
    sim.redis_races.ask(node, "SET key value", key)
    process = testbed.process_of(testbed.at(node))
    if process is None or process.paused_at is not None:
        return
    clients.serial += 1
    renewal = "EXPIRE", name, str(clients.serial * LIFE_S)
    testbed.monitor.renewals.sent(renewal)
    script = "EVAL", LUA["slow"], "0", str(FORGOTTEN_S)
    commands = ("MULTI",), renewal, script, ("EXEC",)
    line = sim.testbed.connect(process)
    line.write(b"".join([encode_command(*words) for words in commands]))
    testbed.cluster.advance(0.5)
    clients.delete(0, node + 1, key)
    testbed.cluster.advance(FORGOTTEN_S + 1)
    line.hang_up()


@operation
def count_during_delete(sim: Simulation, node: int, key: int) -> None:
    """
    One side of a partition deletes a CRDT and adds to it again; the other side
    adds, too.
    """
    sim.crdt_clients.add(node, key)
    sim.injector.partition(1 << node % len(sim.names))
    sim.crdt_clients.ask(node + 1, "DEL key", sim.crdt_clients.key(key))
    for offset, name in ((1, "y"), (1, "y"), (0, "x")):
        sim.crdt_clients.add(node + offset, key, name)
    sim.injector.heal()


@operation
def count_at_isolated_proxy(sim: Simulation, node: int, key: int) -> None:
    """
    A cut-off proxy adds to a CRDT, and does so again after the CRDT was deleted
    elsewhere.
    """
    last = len(sim.names) - 1
    sim.injector.partition(1 << last)
    sim.crdt_clients.add(last, key)
    sim.injector.heal()
    sim.cluster.advance(PULLED_S)
    sim.crdt_clients.ask(node % last, "DEL key", sim.crdt_clients.key(key))
    sim.cluster.advance(REPORTED_S)
    sim.injector.partition(1 << last)
    sim.crdt_clients.add(last, key, "y")
    sim.injector.heal()


@operation
def empty_with_dead_member(sim: Simulation, node: int, other: int) -> None:
    """
    Each side of a partition removes one of a set's two elements, after a dead node
    was removed.  That node may return, so compaction must keep both removals.
    """
    last = len(sim.names) - 1
    sim.injector.kill(last)
    sim.injector.view(other % last, last)
    sim.crdt_scenarios.empty_from_both_sides(node % last)
    sim.cluster.advance(sim.cluster.settings.leaving_s + COMPACTED_S)


def _delete_without(sim: Simulation, node: int, key: int) -> int | None:
    """
    ``node`` writes a key while all that it sends is lost; a replica deletes it.

    :returns: the index of that replica; None if there is none or ``node`` is down.
    """
    name = sim.testbed.at(node)
    at = sim.scenarios.compacting_replica(but=name)
    if at is None or name not in sim.cluster.nodes:
        return None
    sim.clients.put(0, at, key)
    sim.cluster.advance(REPLICATED_S)
    for other in sim.names:
        if other != name:
            sim.injector.block(name, other, "one way")
    sim.clients.forget(1)
    sim.clients.put(1, node, key)
    sim.clients.until_answered(sim.clients.sessions[1])
    sim.scenarios.delete(at, key)
    return at


def _forgets_s(sim: Simulation) -> float:
    """The time until a stable tombstone is sealed."""
    return 2 * sim.cluster.settings.compact_interval_s


def _proxy(sim: Simulation, node: int) -> int | None:
    """Return the index of a running proxy, picked by ``node``, or None."""
    proxies = sim.testbed.proxies()
    return sim.names.index(proxies[node % len(proxies)]) if proxies else None


def _until_said(sim: Simulation, pair: tuple[Name, Name], *kinds: str) -> None:
    """
    Wait up to ``STRIKE_WAIT_S`` for a peer message of a given type on ``pair``.
    """
    last_sent = sim.cluster.network.last_sent
    last_sent.pop(pair, None)
    sim.cluster.advance(STRIKE_WAIT_S, until=lambda: last_sent.get(pair) in kinds)


def _carry(sim: Simulation, node: int, other: int) -> None:
    """Take the Redis session from ``node`` to ``other``, with ``KVS.SESSION``."""
    session = sim.redis_races.ask(node, "KVS.SESSION", 0)
    if isinstance(session, bytes):
        sim.redis_races.ask(other, f"KVS.SESSION {session.decode()}", 0)
