"""
After any faults, all replicas end with the same value for each key: the right one.

Two replicas can take writes of one key without knowing of each other.  Once they have
exchanged these writes, both must show the same winner, whatever the order in which the
messages came.  Three rules choose it:

1. A write wins against every write that its client or its replica had seen.
2. Otherwise the two writes are concurrent, and the later timestamp wins.
3. If the timestamps are equal, the replica with the higher address wins.

``WinnerTests`` shows each rule by hand.  But most bugs need a rare order of events, so
the other tests generate *histories*: lists of operations, such as::

    ("write", 0, 1, 0)    client 0 writes at node 1, to key 0
    ("ask", 2, 1)         node 2 asks node 1 for the writes that it lacks
    ("crash", 1, 0)       node 1 is killed, and restarts; 0: it keeps its disk
    ("deliver", 0, 1)     message 0, the old answer, arrives; 1: it will arrive again

``ReplicaWorld`` (``replicas.py``) plays a history on the real code of replicas, with a
disk and a network that do only what the history says.  An oracle sees every write, and
computes the winners with code of its own.  A history fails unless

* each read reflects all that its client has seen, or is marked as stale;
* at the end, when the replicas have pulled from each other, all have the same version
  vector and show the oracle's winners;
* no acknowledged write is lost, except with a lost disk.

Hypothesis shrinks a failing history to a few operations.  ``kvs simulate`` checks many
more promises on whole nodes; see ``docs/internals/testing.md``.
"""

from __future__ import annotations

from hypothesis import given
from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulation import histories as ops
from tests.support.simulation.histories import Op, histories
from tests.support.simulation.history_case import HistoryCase, WholeNodeCase
from tests.support.simulation.replicas import ReplicaWorld

ANN, BOB = 0, 1
"""Two clients.  Each sends the causal payload of its last answer with a request."""
A, B = 0, 1
"""Two replicas.  B has the higher address."""
KEY = 0
FAR_AHEAD = 1000
"""A clock that is so far ahead outranks the timestamps of all other writes here."""


class WinnerTests(SynchronousTestCase):
    """The three rules, each with two writes of one key."""

    def setUp(self) -> None:
        self.world = ReplicaWorld(nodes=2, keys=1)

    def assert_winner(self, winner: int) -> None:
        """Each replica shows its own write, and after an exchange both show one."""
        self.assertEqual(self.world.shown_writers(KEY), [A, B])
        self.world.step(("sync", A, B))  # A pulls from B.
        self.world.step(("sync", B, A))
        self.assertEqual(self.world.shown_writers(KEY), [winner, winner])

    def test_a_write_wins_against_one_that_its_client_has_seen(self) -> None:
        """Ann's second write wins, although it has the earlier timestamp."""
        self.world.step(("skew", A, FAR_AHEAD))
        self.world.step(("write", ANN, A, KEY))
        self.world.step(("write", ANN, B, KEY))
        self.assert_winner(B)

    def test_the_later_timestamp_wins_among_concurrent_writes(self) -> None:
        """Bob writes last, but he has not seen Ann's write, and A's clock is ahead."""
        self.world.step(("skew", A, FAR_AHEAD))
        self.world.step(("write", ANN, A, KEY))
        self.world.step(("write", BOB, B, KEY))
        self.assert_winner(A)

    def test_the_higher_address_wins_if_the_timestamps_are_equal(self) -> None:
        """The clocks are coarse, so the first two steps have the same time."""
        self.world.step(("write", BOB, B, KEY))
        self.world.step(("write", ANN, A, KEY))
        timestamps = {write.ts for write in self.world.oracle.writes.values()}
        self.assertEqual(len(timestamps), 1)
        self.assert_winner(B)


class PropertyTests(SynchronousTestCase):
    """The property in its plainest form."""

    @given(histories(ops.CLIENTS | ops.SYNCS, size=12))
    def test_replicas_converge_after_any_history(self, history: list[Op]) -> None:
        world = ReplicaWorld(nodes=3, keys=1)
        for operation in history:
            world.step(operation)
        world.settle()  # Heals all faults, and compares the replicas with the oracle.
        self.assertEqual(len(set(world.shown_writers(KEY))), 1)


class FaultTests(HistoryCase):
    """
    The same property in longer histories, with one kind of fault after the other.

    ``assert_converges`` runs 180 histories.  Each may have the operations of the first
    argument, and a random part of the others; ``histories.py`` describes them.
    ``assert_happened`` then checks that the faults did occur.  It gets about the usual
    count of each event, and demands a fifth of that.
    """

    shapes = (
        {"nodes": 3, "keys": 1},
        {"nodes": 2, "keys": 1},
        {"nodes": 3, "keys": 2},
        {"nodes": 4, "keys": 2},
        {"nodes": 5, "keys": 3, "clients": 3},
    )
    drawn = 40
    seeds = 140

    def test_clocks_are_wrong_and_clients_change_nodes(self) -> None:
        events = self.assert_converges(ops.CLIENTS | ops.SYNCS)
        self.assert_happened(events, written=999, read_fresh=999, read_stale=99)

    def test_messages_are_lost_repeated_and_reordered(self) -> None:
        events = self.assert_converges(ops.CLIENTS | ops.MESSAGES, ops.SYNCS)
        self.assert_happened(
            events,
            delta_in_parts=99,
            dropped=99,
            push_out_of_turn=9,
            push_taken=99,
            repeated=99,
        )

    def test_processes_crash_and_disks_fill_up(self) -> None:
        """A crash may lose a write that is not durable, but no acknowledged one."""
        always = ops.CLIENTS | ops.SYNCS | ops.RESTARTS
        events = self.assert_converges(always, ops.MESSAGES, size=80)
        self.assert_happened(events, crashed=999, disk_full=99)

    def test_disks_are_lost_or_restored_from_backups(self) -> None:
        """A node returns with less than it had, and gets messages meant for more."""
        always = ops.CLIENTS | ops.MESSAGES | ops.LOSSES
        events = self.assert_converges(always, ops.SYNCS, size=80)
        self.assert_happened(events, state_lost=99, delta_refused=9)

    def test_keys_are_deleted_and_their_tombstones_compacted(self) -> None:
        """A deleted value must not return when the record of its delete is gone."""
        always = ops.CLIENTS | ops.DELETES | ops.COMPACTION
        events = self.assert_converges(always, ops.SYNCS, ops.MESSAGES, size=30)
        self.assert_happened(events, deleted=99, compacted=99)

    def test_all_faults_of_messages_disks_and_roles_together(self) -> None:
        events = self.assert_converges(
            ops.CLIENTS | ops.SYNCS,
            ops.MESSAGES,
            ops.ROLES,
            ops.RESTARTS,
            ops.LOSSES,
            size=150,
        )
        self.assert_happened(events, state_lost=99, demoted=99, disk_full=99)


class ProxyTests(HistoryCase):
    """
    Nodes change their roles.

    A proxy forwards requests, and stores a write only if it reaches no replica.  When
    it becomes a replica, it copies all data.  A replica that is demoted to a proxy
    drops its data, once the other replicas have all of it.
    """

    shapes = (
        {"nodes": 2, "proxies": 1, "keys": 1},
        {"nodes": 1, "proxies": 2, "keys": 1},
        {"nodes": 3, "proxies": 1, "clients": 3},
        {"nodes": 2, "proxies": 2, "clients": 3},
    )
    drawn = 40
    seeds = 200

    def test_proxies_become_replicas_and_replicas_become_proxies(self) -> None:
        always = ops.CLIENTS | ops.SYNCS | ops.ROLES
        events = self.assert_converges(always, ops.MESSAGES, ops.RESTARTS, size=80)
        self.assert_happened(events, demoted=99, forwarded=999)

    def test_a_node_takes_a_write_while_it_drops_its_data(self) -> None:
        """The write must not see the old version, which is still on the disk."""
        history: list[Op] = [
            ("put", ANN, B, KEY),
            ("disk", B, 1),  # The write becomes durable.
            ("sync", A, B),
            ("demote", B),  # B begins the commit that drops its data.
            ("put", BOB, B, KEY),
        ]
        world = ReplicaWorld(nodes=2).run(history)
        self.assertEqual(world.events["demoted"], 1)


class WholeNodeTests(WholeNodeCase):
    """The same property for whole nodes, which gossip and choose their own roles."""

    drawn = 2
    seeds = 3

    def test_nodes_converge_after_partitions_and_failovers(self) -> None:
        always = ops.REQUESTS | ops.CUTS | ops.FAILOVERS
        events = self.assert_converges(always, ops.NOISE, ops.CLOCKS, size=25)
        self.assert_happened(events, write_fresh=10)
