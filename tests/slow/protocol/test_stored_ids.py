"""R22: an ``Idempotency-Key`` is stored with its write."""

from __future__ import annotations

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.web.answers import Answers


class StoredIdTests(RedisCase):
    """A client repeats its PUT after another client has replaced the value."""

    def put(self, at: int, name: str = "key-1") -> bool:
        """Send the PUT, and return whether the node took it for a repeated one."""
        writes, options = (Write("k", b'"first"'),), RequestOptions(id=name)
        answers = Answers(self.node(at))
        answer = answers.change(Operation.PUT, writes, EMPTY_PAYLOAD, options)
        return "KVS-Repeated" in dict(self.cluster.wait(answer).headers)

    def begin(self, nodes: int) -> None:
        self.start(nodes)
        self.cluster.advance(2)
        # The first commits of a writer do not go to the log.
        self.put(0, "key-0")
        self.assertFalse(self.put(0))
        self.cluster.client().put(self.names[0], "k", "second")

    def crash(self, *nodes: int, down_s: float = 0) -> None:
        for at in nodes:
            self.simulation.injector.kill(at)
        self.cluster.advance(down_s)
        for at in nodes:
            self.simulation.injector.start(at)
        self.cluster.advance(2)

    def assert_remembered(self, at: int) -> None:
        self.assertTrue(self.put(at))
        self.assertEqual(self.cluster.client().get(self.names[at], "k"), "second")

    def stored(self) -> int:
        """Return how many commits with ids a start would find."""
        [disk] = self.simulation.testbed.disks(self.names[0])
        copy = disk.copied()
        copy.open()
        return len(copy.take_requests())

    def test_restarts(self) -> None:
        """The second start finds the id in the database, and not in the log."""
        self.begin(1)
        for _ in range(2):
            self.crash(0)
            self.assert_remembered(0)
            self.cluster.client().put(self.names[0], "other", "value")

    def test_at_a_replica_that_got_the_write(self) -> None:
        self.begin(3)
        self.cluster.advance(1)
        self.simulation.injector.kill(0)
        self.crash(1, 2)
        self.assert_remembered(1)

    def test_a_restarted_node_passes_the_id_on(self) -> None:
        self.start(2)
        self.cluster.advance(2)
        self.simulation.injector.cut_off(0)
        self.put(0)
        self.cluster.client().put(self.names[0], "k", "second")
        self.crash(0)
        self.simulation.injector.heal()
        self.cluster.advance(3)
        self.assert_remembered(1)

    def test_a_restart_does_not_prolong_the_time(self) -> None:
        self.begin(1)
        self.crash(0, down_s=100)
        self.assert_remembered(0)
        self.cluster.advance(20)
        self.assertFalse(self.put(0))

    def test_old_ids_leave_the_disk(self) -> None:
        """Their records may have replies with values that were deleted since."""
        self.begin(1)
        self.assertEqual(self.stored(), 2)
        self.cluster.advance(100)
        self.put(0, "key-2")
        self.cluster.advance(30)
        self.put(0, "key-3")
        self.cluster.advance(30)
        self.assertEqual(self.stored(), 2)
        self.cluster.advance(130)
        self.assertEqual(self.stored(), 0)
