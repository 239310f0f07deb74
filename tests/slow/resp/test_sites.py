"""Redis clients at distant sites (R39, R40)."""

from typing import Any

from tests.support.resp.master_case import QUESTION
from tests.support.resp.sites_case import LOCAL_S, PLAIN, SitesCase


class LatencyTests(SitesCase):
    """No command waits for another site."""

    def test_under_load(self) -> None:
        """
        No command waits while all nodes write one key and publish, not even the first
        of a connection.
        """
        for letters, k in ("aabb", 3), ("abc", 3), ("aabb", 4), ("aaabb", 3):
            self.spread(letters, k=k)
            for at in range(len(letters)):
                self.connect(at).ask("SUBSCRIBE", "news")
            longest_s, _ = self.run_all([*PLAIN, "SET k v NX", "PUBSUB NUMPAT"], 0.8)
            self.assertLess(longest_s, LOCAL_S, letters)

    def test_a_cut(self) -> None:
        """A site without one of the first K members has the data, and goes on."""
        self.spread("aaabb")
        self.lines[0].ask("SET", "k", "v")
        self.cluster.advance(1)
        self.cluster.network.partition(self.names[:3], self.names[3:])
        for number in range(1, 20):
            line = self.connect(3 + number % 2)
            self.assertEqual(line.ask("GET", "k", limit_s=LOCAL_S), b"v")
            self.assertEqual(line.ask("SETNX", number, "v", limit_s=0.1), 1)
            self.cluster.advance(0.3)

    def test_redis_local(self) -> None:
        """With or without names of sites, only conditional commands travel."""
        for letters, named in ("aabb", True), ("abc", False):
            self.spread(letters, named=named, redis_local=True)
            self.assertLess(self.run_all(PLAIN, 0.5)[0], LOCAL_S)
            self.assertEqual(self.holders(), 1)


class OrderTests(SitesCase):
    """Each site has one primary."""

    def test_locks(self) -> None:
        """A lock has one holder at each site; without names, one at any distance."""
        self.spread("aabb")
        self.assertEqual(self.holders(), 2)
        self.spread("aabb", 300, named=False)
        self.assertEqual(self.holders(), 1)

    def test_the_master(self) -> None:
        """Sentinel and CLUSTER name the primary of the site."""
        self.spread("aabb", 80)
        masters: Any = [line.ask(*QUESTION) for line in self.lines]
        ports = [port for _, port in masters]
        self.assertEqual(ports, [ports[0], ports[0], b"7002", b"7002"])
        self.assertIn(ports[0], [b"7000", b"7001"])
        slots: Any = self.lines[3].ask("CLUSTER", "SLOTS")
        [[_, _, *nodes]] = slots
        self.assertEqual([node[1] for node in nodes], [7002, 7003])

    def test_a_handover_within_the_site(self) -> None:
        """A second replica takes over without a round trip."""
        self.spread("abbb", k=3)
        first = self.names.index(self.node(3).primary_order.of("b").queue()[0])
        self.stop_soon(first)
        others = [self.lines[3 - first], self.lines[3]]
        longest_s, numbers = self.run_all(["INCR n"], 0.6, others)
        self.assertCountEqual(numbers, range(1, len(numbers) + 1))
        self.assertLess(longest_s, 0.1)

    def test_another_site_stands_in(self) -> None:
        """The order holds from the stop of a site's only replica to the next one."""
        self.spread("aabbb")
        self.stop_soon(2)
        numbers = []
        for _ in range(40):
            numbers += self.run_all(["INCR n"], 0.02, self.lines[3:])[1]
            self.cluster.advance(0.2)
        self.assertCountEqual(numbers, range(1, len(numbers) + 1))
        self.assertLess(self.run_all(["INCR n"], 0.1, self.lines[3:])[0], LOCAL_S)

    def test_a_message_follows_its_writes(self) -> None:
        """A subscriber at another site reads at once what the publisher had written."""
        self.spread("aabb")
        subscriber = self.connect(3)
        subscriber.ask("SUBSCRIBE", "news")
        for command in "SET k old", "SET k new", "PUBLISH news k":
            self.lines[0].ask(*command.split())
        self.assertEqual(subscriber.answer(), [b"message", b"news", b"k"])
        self.assertEqual(self.lines[3].ask("GET", "k", limit_s=LOCAL_S), b"new")

    def test_a_condition_sees_its_site(self) -> None:
        """A command for the cluster's primary undoes no finished write of its site."""
        self.spread("abab", k=2, redis_local=True)
        for replica, proxy in self.lines[::2], self.lines[1::2]:
            replica.ask("SET", "k", "old")
            self.cluster.advance(1)
            replica.ask("SET", "other", "keeps the link busy")
            replica.ask("DEL", "k")
            self.assertIsNone(proxy.ask("SET", "k", "back", "XX"))
            for line in self.lines:
                line.ask("SET", "other", "keeps the link busy")
            self.assertEqual(proxy.ask("SET", "k", "new", "NX"), "OK")
            self.assertEqual(replica.ask("GET", "k"), b"new")

    def test_a_session_moves(self) -> None:
        """Only the client that has moved waits for its writes, also at a proxy."""
        self.spread("aabb")
        for at in 2, 3:
            self.lines[0].ask("SET", "k", at)
            token = self.lines[0].ask("KVS.SESSION")
            assert isinstance(token, bytes)
            self.lines[at].send("KVS.SESSION", token)
            self.assertIsNone(self.connect(at).ask("GET", "other", limit_s=LOCAL_S))
            self.assertEqual(self.lines[at].answer(), 1)
            self.assertEqual(self.lines[at].ask("GET", "k"), b"%d" % at)

    def test_a_session_moves_to_a_slow_disk(self) -> None:
        """
        KVS.SESSION answers 0 while only another site has stored the session's writes.
        """
        self.spread("ab", 80, k=2)
        process = self.cluster.process(self.node(1))
        assert process is not None
        process.disk.delay_s = 3.0, 3.0
        self.lines[0].ask("SET", "k", "v")
        token = self.lines[0].ask("KVS.SESSION")
        assert isinstance(token, bytes)
        self.assertEqual(self.lines[1].ask("KVS.SESSION", token), 0)
        self.cluster.advance(6)
        self.assertEqual(self.lines[1].ask("KVS.SESSION", token), 1)
