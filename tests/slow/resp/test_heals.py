"""After a partition, a side keeps its primary until the other has its writes (R38)."""

from __future__ import annotations

from tests.support.resp.sites_case import SitesCase


class HealTests(SitesCase):
    """The first node is the primary before and after the cut."""

    def test_backlog(self) -> None:
        """Clients at the primary of the other side and at its proxy miss nothing."""
        self.spread("abb", 80, k=2, ordered_keys=("lock",))
        injector, far = self.simulation.injector, self.lines[1:]
        injector.partition(0b001)
        self.cluster.advance(5)
        self.assertEqual(far[0].ask("SET", "lock", "first", "NX"), "OK")
        # Nothing arrives, as behind a long delta.
        slow_link = self.patch(self.node(0).replica, "apply_delta", lambda _: None)
        injector.heal()
        for _ in range(20):
            self.cluster.advance(0.5)
            for line in far:
                self.assertEqual(line.ask("GET", "lock"), b"first")
                self.assertIsNone(line.ask("SET", "lock", "second", "NX"))
        self.assertEqual(self.primaries(), [0, 1, 1])
        slow_link.restore()
        self.cluster.advance(3)
        self.assertEqual(self.primaries(), [0, 0, 0])

    def test_steady_writes(self) -> None:
        """A side that goes on writing yields all the same."""
        self.spread("ab", 250, k=2, ordered_keys=("n",))
        self.simulation.injector.partition(0b01)
        self.cluster.advance(5)
        self.simulation.injector.heal()
        _, replies = self.run_all(["INCR n"], 5, self.lines[1:])
        self.assertEqual(replies, [*range(1, len(replies) + 1)])
        self.assertEqual(self.primaries(), [0, 0])

    def test_steady_lag(self) -> None:
        """A side's primary yields even to a replica that always lags by seconds."""
        self.spread("ab", 80, k=2, ordered_keys=("lock",))
        injector = self.simulation.injector
        injector.partition(0b01)
        self.cluster.advance(8)
        self.cluster.disks[self.names[0]].delay_s = (2.0, 2.0)
        injector.heal()
        for _ in range(200):
            self.lines[1].send("INCR", "n")
            self.cluster.advance(0.1)
        self.assertEqual(self.primaries(), [0, 0])

    def primaries(self) -> list[int]:
        """Return whom each node takes for the primary of the cluster."""
        return [self.names.index(n.primary_order.queue()[0]) for n in self.nodes()]

    def test_status_after_a_restart(self) -> None:
        """
        The status names the other site, and shows no time that the node does not know.
        """
        self.spread("ab", k=2)
        self.simulation.injector.partition(0b01)
        self.cluster.advance(20)
        self.simulation.injector.restart(1)
        self.cluster.advance(10)
        status = self.node(1).reports.status()
        self.assertEqual(status.sites["a"].members, self.names[:1])
        peer = status.peers[self.names[0]]
        self.assertEqual(peer.site, "a")
        for name in "heard_s_ago", "clock_ahead_s", "lag_s", "round_trip_s":
            self.assertIsNone(getattr(peer, name), name)
