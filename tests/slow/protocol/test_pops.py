"""R43: a worker that gets a job can read what was written before the job."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import succeed

from tests.support.resp.queues import ask
from tests.support.resp.sites_case import SitesCase
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient

ROUND_TRIP_MS = 80
READ_GROUP = "XREADGROUP", "GROUP", "g", "ada", "STREAMS", "s", ">"
REDELIVERED_S = 8


class PopsCase(SitesCase):
    """The producer is at the primary, node 0, and the worker at the last node."""

    def begin(self, letters: str, **settings: Any) -> None:
        """Start a cluster in which no key is local."""
        self.spread(letters, ROUND_TRIP_MS, local_keys=(), **settings)
        self.producer, self.worker = self.lines[0], self.lines[-1]
        self.injector = self.simulation.injector
        for line in self.lines:
            ask(line, "GET", "job:7")
        self.cluster.advance(1)

    def block(self, *words: str | int) -> None:
        self.worker.send(*words)
        self.cluster.advance(0.3)

    def queue(self, *words: str) -> None:
        """Store a job's data, and queue its id, while an earlier push is under way."""
        self.producer.ask("SET", "earlier", "write")
        self.producer.ask("SET", "job:7", "data")
        self.producer.ask(*words)

    def cut_after_reply(self, *nodes: int) -> None:
        """Cut nodes off when the primary's reply has arrived, but not the next push."""
        self.cluster.advance(ROUND_TRIP_MS / 2000 + 0.008)
        self.assert_lacks_data(nodes[0])
        self.injector.partition(sum(1 << node for node in nodes))

    def assert_lacks_data(self, at: int) -> None:
        self.assertFalse(self.node(at).replica.antichains.applied("job:7"))

    def reply(self, line: SimulatedRedisClient) -> Any:
        return line.answer(limit_s=2 * REDELIVERED_S)

    def assert_near_side_gets_job(self) -> None:
        self.producer.send("BLPOP", "q", REDELIVERED_S)
        self.assertEqual(self.reply(self.producer), [b"q", b"7"])


class CutTests(PopsCase):
    """If the worker's node is cut off without the data, the job goes to others."""

    def test_a_blocked_worker(self) -> None:
        self.begin("aab")
        self.block("BLPOP", "q", 6)
        self.queue("RPUSH", "q", "7")
        self.cut_after_reply(2)
        self.assertIsNone(self.reply(self.worker))
        self.assert_near_side_gets_job()

    def test_the_worker_waits_on(self) -> None:
        """After a short cut the same command gets the job, with its data."""
        self.begin("aab")
        self.block("BLPOP", "q", 0)
        self.queue("RPUSH", "q", "7")
        self.cut_after_reply(2)
        self.cluster.advance(2.5)
        self.assertEqual(self.worker.received(), [])
        self.injector.heal()
        self.assertEqual(self.reply(self.worker), [b"q", b"7"])
        self.assertEqual(ask(self.worker, "GET", "job:7"), b"data")
        self.cluster.advance(REDELIVERED_S)
        self.assertEqual(ask(self.producer, "LLEN", "q"), 0)

    def pop_without_blocking(self, *words: str | int) -> Any:
        """Let a pop reach the primary just after the job; return the pop's reply."""
        self.worker.send(*words)
        self.cluster.advance(ROUND_TRIP_MS / 2000 - 0.015)
        self.queue("RPUSH", "q", "7")
        while self.producer.ask("LLEN", "q"):
            self.cluster.advance(0.001)
        self.cut_after_reply(2)
        return self.reply(self.worker)

    def test_a_pop_that_does_not_block(self) -> None:
        self.begin("aab")
        self.assertIsNone(self.pop_without_blocking("LPOP", "q"))
        self.assert_near_side_gets_job()

    def test_a_script(self) -> None:
        """A script must not run twice, so its client gets an error."""
        self.begin("aab")
        script = "return redis.call('LPOP', KEYS[1])"
        reply = self.pop_without_blocking("EVAL", script, 1, "q")
        self.assert_refused(reply, "UNKNOWN")
        self.assert_near_side_gets_job()

    def test_a_consumer_group(self) -> None:
        self.begin("aab")
        ask(self.producer, "XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
        self.block(*READ_GROUP[:4], "BLOCK", 6000, *READ_GROUP[4:])
        self.queue("XADD", "s", "*", "job", "7")
        self.cut_after_reply(2)
        self.assertIsNone(self.reply(self.worker))
        self.cluster.advance(REDELIVERED_S)
        [[_, [[_, fields]]]] = ask(self.producer, *READ_GROUP)
        self.assertEqual(fields, [b"job", b"7"])

    def test_a_proxy_whose_site_is_cut_off(self) -> None:
        self.begin("aabb", k=2)
        self.block("BLPOP", "q", 6)
        self.queue("RPUSH", "q", "7")
        self.cut_after_reply(2, 3)
        self.assertIsNone(self.reply(self.worker))
        self.assert_near_side_gets_job()

    def test_without_sites(self) -> None:
        """The push with the data waits, because the node still commits the last one."""
        self.begin("aaa", named=False)
        self.block("BLPOP", "q", 6)
        self.injector.stall(2, 40)
        self.producer.ask("SET", "first", "write")
        self.cluster.advance(0.015)
        self.queue("RPUSH", "q", "7")
        self.cluster.advance(0.005)
        self.injector.cut_off(2)
        self.assertIsNone(self.reply(self.worker))
        self.assert_near_side_gets_job()


class AvailabilityTests(PopsCase):
    """Workers get their jobs although their node lacks writes."""

    def test_a_pause_of_the_primary(self) -> None:
        """A script that pops waits for its push, although no other replica has it."""
        self.begin("abb")
        self.worker.send("EVAL", "return redis.call('LPOP', KEYS[1])", 1, "q")
        self.cluster.advance(0.025)
        self.queue("RPUSH", "q", "7")
        while self.producer.ask("LLEN", "q"):
            self.cluster.advance(0.001)
        self.cluster.advance(0.015)
        self.injector.pause(0, 2000)
        self.assertEqual(self.reply(self.worker), b"7")

    def test_no_wait_for_a_delayed_push(self) -> None:
        """Node 2 gets its push at once, although node 1 confirms the write."""
        self.begin("aaa", named=False, push_interval_s=1.0)
        self.producer = self.lines[1]
        self.block("BLPOP", "q", 6)
        self.queue("RPUSH", "q", "7")
        self.assertEqual(self.worker.answer(limit_s=0.02), [b"q", b"7"])

    def test_a_replica_that_gets_no_writes(self) -> None:
        """Its reads still reach the primary."""
        self.begin("aaa", named=False)
        for node in self.nodes():
            self.patch(node, "beat", lambda: None)
        lagging = self.node(2).replication
        self.patch(lagging.pulls, "pull", lambda *_, **__: succeed(True))
        self.patch(lagging.push_receiver, "_apply_pushed", lambda *_: False)
        self.block("BLPOP", "q", 6)
        self.queue("RPUSH", "q", "7")
        self.assertEqual(self.worker.answer(limit_s=1), [b"q", b"7"])
        self.assert_lacks_data(2)

    def test_writes_that_no_node_of_the_side_has(self) -> None:
        """The worker has read a write that has stayed on the other side."""
        self.begin("aabbb", k=2)
        self.worker.send("GET", "job:7")
        self.cluster.advance(ROUND_TRIP_MS / 2000 - 0.015)
        self.queue("PING")
        self.cluster.advance(0.01)
        self.cut_after_reply(2, 3, 4)
        self.assertEqual(self.reply(self.worker), b"data")
        self.cluster.advance(5)
        self.assertEqual(ask(self.worker, "RPUSH", "q", "8", "9"), 2)
        self.assertEqual(ask(self.worker, "LPOP", "q"), b"8")
        self.assertEqual(ask(self.worker, "LPOP", "q"), b"9")
        self.block("BLPOP", "q", 6)
        ask(self.connect(4), "RPUSH", "q", "10")
        self.assertEqual(self.worker.answer(limit_s=2), [b"q", b"10"])
