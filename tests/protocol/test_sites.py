"""R39: no client waits for another site."""

from __future__ import annotations

from tests.protocol.history_case import LOCAL, SitesCase
from twisted_kvs.simulation.histories import run
from twisted_kvs.simulation.runner import Order
from twisted_kvs.simulation.world.sites import Sites


class LocalReplyTests(SitesCase):
    """Plain commands are answered within their site."""

    def test_count_of_subscribers(self) -> None:
        """PUBLISH counts no subscriber of another site, however fast that answers."""
        self.assert_passes("publish 72", Sites("aabb", 0), k=3)

    def test_plain_command_after_a_far_decision(self) -> None:
        """With ``KVS_REDIS_LOCAL``, a decision delays no plain command."""
        history = "; ".join(f"race {draw} 0 0" for draw in range(6))
        self.assert_passes(history, Sites("abbb", 250), k=1, settings=LOCAL)

    def test_far_write_at_one_node_of_a_site(self) -> None:
        """No client waits if only the primary has it, or only a demoted replica."""
        for seed in (1046, 481):
            run(Order(seed=0, runs=1, sites=True).plan(seed))

    def test_writes_of_two_far_nodes(self) -> None:
        """No client waits because a far write has overtaken the one before it."""
        history = (
            "put 0 0 0; advance 20; put 0 0 0; advance 10; put 0 1 1; advance 160; "
            "renew 1; renew 0"
        )
        self.assert_passes(history, Sites("aab", 300), k=3)
