"""Gossip at a replica that cannot make a delta, because a value is damaged (R7)."""

from __future__ import annotations

from twisted.logger import capturedLogs

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.core.errors import ValueDamaged


class DamagedDeltaTests(RedisCase):
    """Two replicas that have both written in a partition."""

    def test_gossip_goes_on(self) -> None:
        """The damaged replica logs no traceback, and gets the writes of its peer."""

        def damaged(*_: object, **__: object) -> None:
            raise ValueDamaged("damaged")

        self.start(2, k=2)
        self.cluster.advance(1)
        self.simulation.injector.partition(1)
        for at in 0, 1:
            self.client().put(self.names[at], f"k{at}", "v")
        self.cluster.advance(3)
        self.patch(self.node(0).replication.delta_sender, "make", damaged)
        with capturedLogs() as events:
            self.simulation.injector.heal()
            self.cluster.advance(5)
        self.assertEqual([one for one in events if "log_failure" in one], [])
        self.assertTrue(self.node(0).replica.antichains.durable("k1"))
