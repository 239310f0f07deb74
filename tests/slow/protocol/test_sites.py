"""R39: no client waits for another site."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocol.written import LOCAL, play_at_sites
from tests.support.resp.sites_case import LOCAL_S, SitesCase
from twisted_kvs.simulation.world.sites import Sites


class LocalReplyTests(SynchronousTestCase):
    """Plain commands are answered within their site."""

    def test_count_of_subscribers(self) -> None:
        """PUBLISH counts no subscriber of another site, however fast that answers."""
        play_at_sites("publish draw=72", Sites("aabb", 0), k=3)

    def test_plain_command_after_a_far_decision(self) -> None:
        """With ``KVS_REDIS_LOCAL``, a decision delays no plain command."""
        history = "; ".join(f"race draw={draw} apart=False" for draw in range(6))
        play_at_sites(history, Sites("abbb", 250), k=1, settings=LOCAL)

    def test_writes_of_two_far_nodes(self) -> None:
        """No client waits because a far write has overtaken the one before it."""
        history = (
            "put node=n0; advance milliseconds=20; put node=n0; "
            "advance milliseconds=10; put node=n1 key=1; "
            "advance milliseconds=160; renew key=1; renew"
        )
        play_at_sites(history, Sites("aab", 300), k=3)


class NearFetchTests(SitesCase):
    """A node fetches a far write from its own site if it can."""

    def test_only_a_demoted_replica_has_it(self) -> None:
        """That node goes on pulling for a while, and shows what it has."""
        self.spread("aabb", k=2)
        self.simulation.injector.return_after_failover(2)
        replica, demoted = self.node(2), self.node(3)
        self.assertTrue(
            replica.replication.standing.serves and demoted.replica.holds_all
        )
        for node in self.nodes():
            self.patch(node, "beat", lambda: None)
        self.simulation.injector.cut(0, 2)
        self.cluster.advance(1)
        client = self.client()
        client.put(self.names[0], "key", "far")
        self.cluster.wait(demoted.replication.pulls.pull(self.names[0], connect_s=1))
        self.assertEqual(self.cluster.versions(replica.me), {})
        began = self.cluster.clock.seconds()
        self.assertEqual(client.get(replica.me, "key"), "far")
        self.assertLess(self.cluster.clock.seconds() - began, LOCAL_S)
