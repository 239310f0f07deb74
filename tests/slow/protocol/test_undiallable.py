"""R23: a member that is heard but cannot be dialled holds up no other."""

from __future__ import annotations

from functools import partial
from itertools import product

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import capturedLogs, formatEvent

from tests.support.protocol.primary_case import SOON_S, PrimaryCase
from tests.support.resp.sites_case import LOCAL_S
from tests.support.web.metrics_case import MetricsCase
from twisted_kvs.cli.admin.status_table import status_table
from twisted_kvs.cluster.members import RESTART_S, Members
from twisted_kvs.core.errors import PeerTimedOut
from twisted_kvs.core.messages.peer import NextPart
from twisted_kvs.node import Node
from twisted_kvs.replication.messaging import polls
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.network import NAT

NOTICED_S = 9


def hide(simulation: Simulation, at: int, seconds: float = NOTICED_S) -> None:
    """Put a node behind NAT, and let the others notice."""
    for name in simulation.names:
        simulation.injector.block(name, simulation.names[at], NAT)
    simulation.cluster.advance(seconds)


def table(node: Node) -> str:
    """Return what ``kvs status`` prints."""
    return status_table(node.reports.status())


class UndiallableTests(PrimaryCase):
    """One node is behind NAT."""

    def test_a_restart(self) -> None:
        """The other replica becomes the primary, with or without its disk."""
        for keep_disk, named in product((True, False), repeat=2):
            self.spread("ab", 20, named=named)
            self.lines[1].ask("SET", "k", "v")
            self.simulation.injector.kill(0, keep_disk)
            hide(self.simulation, 1)
            self.simulation.injector.start(0)
            self.cluster.advance(NOTICED_S + 3)
            self.assertEqual(self.primaries(), [0])
            line = self.connect(0)
            self.assertEqual(line.ask("SET", "lock", "mine", "NX"), "OK")
            self.assertEqual(line.ask("GET", "k"), b"v")

    def test_a_restart_beside_writes_that_cannot_come(self) -> None:
        """If no poll brings the writes, the replica resumes without them."""
        self.patch(polls.Polls, "expects", lambda *_: False)
        self.spread("ab", 20, delta_part_versions_max=1)
        self.simulation.injector.kill(0)
        hide(self.simulation, 1)
        self.lines[1].ask("MSET", "k", "v", "other", "v")
        self.simulation.injector.start(0)
        self.cluster.advance(NOTICED_S + 3)
        self.assertEqual(self.connect(0).ask("SET", "lock", "mine", "NX"), "OK")

    def test_the_primary_gives_way(self) -> None:
        """One primary remains, and each job is popped once."""
        for letters, named in ("abb", True), ("aab", True), ("aaa", False):
            self.spread(letters, 20, named=named)
            # An idle site would not dial for a long time.
            self.lines[2].send("SET", "k", "v")
            hide(self.simulation, 0)
            self.cluster.advance(4)
            self.lines[2].received()
            seen = self.seen_primaries(SOON_S)
            self.assertIn(seen, ({1}, {2}))
            self.lines[1].ask("RPUSH", "jobs", *range(30))
            self.cluster.advance(2)
            _, jobs = self.run_all(["LPOP jobs"], 2)
            self.assertCountEqual(filter(None, jobs), [b"%d" % n for n in range(30)])

    def test_the_majority_keeps_its_primary(self) -> None:
        """A node that can dial no majority could not serve the majority keys."""
        for letters in "aab", "ab":
            self.spread(letters, 20, majority_keys=("m",))
            for name in self.names[:-1]:
                self.simulation.injector.block(self.names[-1], name, NAT)
            self.lines[-1].send("SET", "k", "v")
            self.cluster.advance(NOTICED_S + 4)
            self.assertEqual(self.lines[0].ask("INCR", "m", limit_s=15), 1)

    def test_the_primary_returns(self) -> None:
        """The primary returns to the first site when that site can be dialled again."""
        self.spread("ab", 20)
        self.lines[1].send("SET", "k", "v")
        hide(self.simulation, 0)
        self.cluster.advance(4)
        self.assertEqual(self.primaries(), [1])
        self.simulation.injector.heal()
        self.cluster.advance(SOON_S)
        self.assertEqual(self.primaries(), [0])

    def test_no_client_waits(self) -> None:
        """Neither a write nor a message waits for its confirmation."""
        self.spread("aa", 0, named=False)
        hide(self.simulation, 1)
        longest_s, _ = self.run_all(["SET k v", "PUBLISH news x"], 4, self.lines[:1])
        self.assertLess(longest_s, LOCAL_S)

    def test_a_short_partition(self) -> None:
        """A message that fails after the heal does not make a member undiallable."""
        self.spread("aaa", 0, named=False)
        members, peer = self.node(0).members, self.names[1]
        now = self.cluster.clock.seconds
        self.simulation.injector.partition(1)
        members.failed(peer, asked_at=now(), refused=False)
        self.patch(members, "failed", lambda *_, **__: None)
        self.cluster.advance(4)
        members.heard(peer, members.peer(peer).boot_id)
        Members.failed(members, peer, asked_at=now() - 1, refused=False)
        self.assertEqual(members.undiallable(), [])

    def test_its_blocked_client(self) -> None:
        """
        A blocked client of the node gets its job, although the primary cannot send it.
        """
        self.spread("ab", 20)
        hide(self.simulation, 1)
        self.lines[1].send("BLPOP", "jobs", 0)
        self.cluster.advance(0.5)
        self.lines[0].ask("RPUSH", "jobs", "one")
        self.cluster.advance(3)
        self.assertEqual(self.lines[1].received(), [[b"jobs", b"one"]])
        self.cluster.advance(15)
        self.assertEqual(self.lines[0].ask("LLEN", "jobs"), 0)

    def test_a_stop(self) -> None:
        """Either node passes its last write on, and stops soon."""
        for at in 0, 1:
            self.spread("ab", 20)
            hide(self.simulation, 1)
            self.lines[at].ask("SET", "k", "last")
            began = self.cluster.clock.seconds()
            self.simulation.injector.stop(at)
            self.assertLess(self.cluster.clock.seconds() - began, 5)
            self.assertEqual(self.lines[1 - at].ask("GET", "k"), b"last")

    def test_a_change_of_the_view(self) -> None:
        """A change of the view succeeds, and the node behind NAT learns of it."""
        self.spread("aab", 20)
        hide(self.simulation, 2)
        timeline = self.simulation.testbed.timeline
        self.cluster.wait(timeline.change_view(self.node(0), "remove", self.names[1]))
        self.cluster.advance(3)
        self.assertTrue(self.node(2).members.view.removed(self.names[1]))


class BacklogTests(PrimaryCase):
    """After a partition, a node behind NAT has a batch that needs many parts."""

    keys = tuple(f"k{n}" for n in range(100))

    def diverge(self, letters: str = "ab", patterns: tuple[str, ...] = ()) -> None:
        """Return as soon as the first node has stored a part."""
        self.spread(letters, 20, delta_part_versions_max=5, majority_keys=patterns)
        self.simulation.injector.partition(1)
        self.cluster.advance(5)
        self.lines[1].ask("MSET", *[word for key in self.keys for word in (key, key)])
        self.cluster.advance(5)
        self.simulation.injector.heal()
        for at in range(1, len(letters)):
            hide(self.simulation, at, seconds=0)
        self.cluster.advance(NOTICED_S, until=lambda: self.stored() > 0)
        self.assertEqual(self.shown(), 0)

    def stored(self) -> int:
        return self.node(0).replication.delta_receiver.received

    def shown(self) -> int:
        """Count the keys of the batch that the first node has applied."""
        return sum(bool(self.node(0).replica.antichains.applied(k)) for k in self.keys)

    def assert_arrives(self, within_s: float = 10) -> None:
        """The batch appears at once, and one primary remains."""
        self.cluster.advance(within_s, until=lambda: self.shown() > 0)
        self.assertEqual(self.shown(), len(self.keys))
        self.cluster.advance(SOON_S)
        self.assertEqual(self.primaries(), [0])
        self.assertEqual(self.connect(0).ask("GET", "k99"), b"k99")

    def test_a_slow_answer(self) -> None:
        """The first part takes longer than a dialled peer may be silent."""
        self.spread("aa", 0, delta_part_versions_max=50)
        polls, clock = self.node(1).replication.polls, self.cluster.clock
        self.patch(polls, "_answer", partial(deferLater, clock, 3, polls._answer))
        self.simulation.injector.partition(1)
        self.cluster.advance(5)
        self.lines[1].ask("MSET", *[word for key in self.keys for word in (key, key)])
        self.simulation.injector.heal()
        hide(self.simulation, 1, seconds=0)
        self.cluster.advance(30, until=lambda: self.shown() > 0)
        self.assertEqual(self.shown(), len(self.keys))

    def test_no_poll(self) -> None:
        """A call times out soon if no poll fetches it, so other members can send."""
        self.spread("aa", 0)
        self.patch(polls.Polls, "poll", lambda *_: Deferred())
        hide(self.simulation, 1)
        asking = self.node(0).replication.polls.ask(
            self.names[1], NextPart(session=0, index=1), connect_s=1, total_s=30
        )
        self.assertRaises(
            PeerTimedOut, self.cluster.wait, ensureDeferred(asking), limit_s=3
        )

    def test_it_arrives(self) -> None:
        """The backlog arrives both within a site and between sites."""
        for letters in "aa", "ab":
            self.diverge(letters)
            self.assert_arrives(within_s=1)

    def test_a_receiver_that_can_dial_no_majority(self) -> None:
        """The receiver names no member as undiallable, and is polled all the same."""
        self.diverge("abb", ("m",))
        self.assertTrue(self.node(0).members.is_outvoted)
        self.cluster.advance(5)
        self.assertEqual(self.shown(), len(self.keys))

    def test_a_cut(self) -> None:
        """The receiver soon gives up, and pulls again after the heal."""
        self.diverge()
        self.simulation.injector.partition(1)
        self.cluster.advance(10)
        self.assertEqual(
            (self.shown(), self.node(0).replication.delta_receiver.receiving_from),
            (0, None),
        )
        self.simulation.injector.heal()
        hide(self.simulation, 1, seconds=0)
        self.assert_arrives()

    def test_a_crash(self) -> None:
        """Either node restarts in the middle."""
        for at in 0, 1:
            self.diverge()
            self.simulation.injector.restart(at)
            self.assert_arrives()

    def test_a_stop(self) -> None:
        """The sender finishes the transfer before it stops."""
        self.diverge()
        self.simulation.injector.stop(1)
        self.assertEqual(self.shown(), len(self.keys))

    def test_a_closed_snapshot(self) -> None:
        """The transfer resumes, and keeps the parts that are stored."""
        self.diverge()
        self.cluster.advance(1, until=lambda: self.stored() >= 50)
        self.node(1).replication.delta_sender.stop()
        self.assert_arrives()
        self.assertLess(self.node(0).replica.staging.parts_stored, 25)

    def test_bad_lines(self) -> None:
        """Polls and calls are lost, repeated and overtaken."""
        self.diverge()
        faults = self.cluster.network.faults
        faults.loss, faults.duplicate, faults.reorder = 0.05, 0.5, 0.5
        self.cluster.advance(60, until=lambda: self.shown() > 0)
        faults.loss = 0
        self.assert_arrives(within_s=0)

    def test_an_empty_replica(self) -> None:
        """An empty replica catches up, and its answers are not marked as stale."""
        self.diverge()
        self.simulation.injector.kill(0, keep_disk=False)
        self.simulation.injector.start(0)
        self.assert_arrives()
        self.assertTrue(self.node(0).replication.standing.is_fresh)

    def test_polling_ends(self) -> None:
        """No poll is sent once the node can be dialled."""
        self.diverge()
        self.simulation.injector.heal()
        self.assert_arrives()
        sent = list[str]()
        self.cluster.network.observe = sent.append
        self.cluster.advance(5)
        self.assertNotIn("Poll", "".join(sent))


class ReportTests(MetricsCase):
    """The log, the status and a metric name the link."""

    def test_named(self) -> None:
        """The status names the link at both ends, until the link works again."""
        self.open()
        one, _, other = self.names[:3]
        with capturedLogs() as events:
            hide(self.simulation, 2)
            self.assertEqual(self.value("kvs_peer_undiallable", other), 1)
            self.cluster.advance(RESTART_S + 10)
        said = f"{one} cannot connect to {other}"
        self.assertEqual(sum(said in formatEvent(event) for event in events), 1)
        self.assertEqual(self.value("kvs_peer_undiallable", other), 1)
        for at in 0, 2:
            self.assertIn(f"{one} CANNOT CONNECT TO {other}", table(self.node(at)))
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.assertNotIn("CANNOT CONNECT", table(self.node(0)) + table(self.node(2)))

    def test_no_false_alarm(self) -> None:
        """A crash, a stop and the end of a partition are not reported."""
        self.open()
        injector = self.simulation.injector
        with capturedLogs() as events:
            for begin in injector.kill, injector.stop, injector.partition:
                begin(2)
                self.cluster.advance(10)
                injector.start(2)
                injector.heal()
                self.cluster.advance(10)
        self.assertNotIn("not reachable", "".join(map(formatEvent, events)))
