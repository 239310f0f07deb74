"""R30, R58: a Redis write waits for a silent primary, and a read does not."""

from __future__ import annotations

from tests.support.resp.order_case import FailoverCase
from twisted_kvs.core.messages.peer import Refused
from twisted_kvs.simulation.world.redis_client import RefusedCommand

PROXY = 3


class PauseTests(FailoverCase):
    """The primary is suspended, while ``k`` has the value "old"."""

    def setUp(self) -> None:
        super().setUp()
        self.lines[PROXY].ask("SET", "k", "old")
        self.cluster.advance(0.1)

    def pause_primary(self, milliseconds: int) -> None:
        self.simulation.injector.pause(self.first, milliseconds)

    def test_a_short_pause(self) -> None:
        """No kind of write is answered beside a primary that goes on afterwards."""
        commands = "SET k new", "SET t v EX 99", "DEL d", "INCR n", "EXPIRE k 99"
        lines = [self.connect(at) for at in (PROXY, self.other) for _ in commands]
        self.pause_primary(2000)
        for line, command in zip(lines, commands * 2, strict=True):
            line.send(*command.split())
        self.cluster.advance(1.9)
        self.assertEqual([line.received() for line in lines], [[]] * len(lines))
        replies = [line.answer() for line in lines]
        self.assertCountEqual(replies, [*["OK"] * 4, 0, 0, 1, 2, 1, 1])
        self.assertEqual(self.lines[self.first].ask("APPEND", "k", "+"), 4)
        self.assertEqual(self.everywhere("GET", "k"), [b"new+"] * 4)

    def test_a_long_pause(self) -> None:
        """The successor takes the write, three to four seconds later."""
        self.pause_primary(20_000)
        self.assertEqual(self.lines[PROXY].ask("SET", "k", "new", limit_s=4), "OK")
        self.assertEqual(self.lines[self.other].ask("GET", "k"), b"new")

    def test_a_read_does_not_wait(self) -> None:
        """It shows a write that only one other replica has."""
        third = 3 - self.first - self.other
        for lagging in self.other, third:
            jams = self.cluster.network.faults.jams
            jams.add((self.names[self.first], self.names[lagging]))
            self.lines[self.first].ask("SET", "k", f"without {lagging}")
            self.pause_primary(1000)
            jams.clear()
            found = self.lines[lagging].ask("GET", "k", limit_s=1)
            self.assertEqual(found, b"without %d" % lagging)
            self.cluster.advance(3)

    def test_a_read_after_watch_waits(self) -> None:
        """Otherwise EXEC would write what its client has computed from an old value."""
        self.hold_pushes(self.first)
        self.patch(
            self.node(self.first).replication.pushes, "speculate", lambda _: None
        )
        line = self.lines[PROXY]
        self.lines[self.first].ask("SET", "k", "new")
        line.ask("WATCH", "k")
        self.pause_primary(2000)
        self.assertEqual(line.ask("GET", "k", limit_s=3), b"new")

    def test_no_primary_appears(self) -> None:
        """After the time of a failover, another replica takes the write."""

        async def refuse(*_: object) -> Refused:
            return Refused(421, "not serving")

        self.patch(self.node(self.first).from_peers.forwarded, "answer", refuse)
        self.lines[PROXY].send("INCR", "n")
        self.cluster.advance(6.5)
        self.assertEqual(self.lines[PROXY].received(), [])
        self.assertEqual(self.lines[PROXY].answer(limit_s=1.5), 1)
        # The next write does not wait for so long again.
        self.assertEqual(self.lines[PROXY].ask("INCR", "n", limit_s=1), 2)

    def test_a_node_that_stops(self) -> None:
        """It refuses a waiting write, and does not take it beside the primary."""
        self.pause_primary(2000)
        self.assertEqual(self.lines[PROXY].ask("GET", "k"), b"old")
        self.lines[PROXY].send("SET", "k", "new")
        self.cluster.advance(0.1)
        self.node(PROXY).requests.routing.in_flight.refuse()
        self.cluster.advance(0.2)
        replies = self.lines[PROXY].received()
        self.assertEqual([type(reply) for reply in replies], [RefusedCommand])
