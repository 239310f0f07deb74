"""Redis clients at a node that is cut off from the majority."""

from __future__ import annotations

from typing import Any

from tests.support.resp.master_case import QUESTION, MasterCase, default
from twisted_kvs.limits.admission import PortState
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)

LONE = [b"10.1.0.0", b"6379"]


class CutCase(MasterCase):
    """The primary of three nodes loses the others."""

    def setUp(self) -> None:
        self.start(3, k=3)
        for at, node in enumerate(self.nodes()):
            state = PortState(node.settings, node.runtime.clock)
            self.ports[node] = RedisPort(
                node, state=state, address=default(at), moves_clients=True
            )
        self.cluster.advance(3)

    def cut(self, seconds: float = 7) -> None:
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.cluster.advance(seconds)


class QuestionTests(CutCase):
    """Sentinel and cluster clients ask for the master."""

    def test_clients_are_sent_to_their_other_nodes(self) -> None:
        self.cut()
        self.assertIsNone(self.master(0))
        self.assertEqual(self.connect(0).ask("SENTINEL", "MASTERS"), [])
        self.assert_refused(self.connect(0).ask("SENTINEL", "MASTER", "kvs"), "cut off")
        self.assert_refused(self.connect(0).ask("CLUSTER", "SLOTS"), "CLUSTERDOWN")
        self.assertEqual(self.master(2), "10.1.0.1:6379")

    def test_a_client_that_comes_back_is_served_with_its_host(self) -> None:
        self.cut()
        line = self.connect(0)
        self.assertEqual([line.ask(*QUESTION), line.ask(*QUESTION)], [None, None])
        self.cluster.advance(0.8)
        self.assertEqual(line.ask(*QUESTION), LONE)
        self.assertEqual(self.master(0), "10.1.0.0:6379")

    def ask_each_second(self, seconds: int, *, hangs_up: bool) -> list[object]:
        replies = []
        for _ in range(seconds):
            replies.append((line := self.connect(0)).ask(*QUESTION))
            if hangs_up:
                line.hang_up()
            self.cluster.advance(1.01)
        return replies

    def test_so_is_one_that_connects_for_each_question(self) -> None:
        self.cut()
        self.assertEqual(self.ask_each_second(7, hangs_up=True), [None] * 6 + [LONE])

    def test_many_workers_of_one_host_are_all_sent_on(self) -> None:
        """A client that leaks its connections looks the same, and is served in time."""
        self.cut()
        self.assertEqual(self.ask_each_second(31, hangs_up=False), [None] * 30 + [LONE])

    def test_the_next_partition_begins_anew(self) -> None:
        self.test_a_client_that_comes_back_is_served_with_its_host()
        self.simulation.injector.heal()
        self.cluster.advance(8)
        self.cut()
        self.assertIsNone(self.master(0))

    def test_the_survivor_of_crashes_answers_at_once(self) -> None:
        line = self.connect(2)
        line.ask("SET", "k", "v")
        for name in self.names[:2]:
            self.cluster.kill(name)
        self.cluster.advance(8)
        self.assertEqual(self.master(2), "10.1.0.2:6379")
        self.assertFalse(line.closed)

    def test_the_majority_has_the_last_word_for_subscribers(self) -> None:
        lines = [self.connect(0), self.connect(1)]
        for line in lines:
            line.ask("SUBSCRIBE", "+switch-master")
        self.cut(0)
        heard: list[tuple[int, bytes]] = []
        for turn in range(100):
            self.cluster.advance(0.1)
            messages: list[Any] = [one for line in lines for one in line.received()]
            heard += [(turn, message[-1].split()[3]) for message in messages]
        last = {master: turn for turn, master in heard}
        self.assertGreater(last[b"10.1.0.1"], last[b"10.1.0.0"] + 10)


class MoveTests(CutCase):
    """Connections that were open before the partition."""

    def used(self, at: int = 0) -> SimulatedRedisClient:
        line = self.connect(at)
        self.assertEqual(line.ask("SET", "k", "v"), "OK")
        return line

    def test_connections_close_once_and_only_at_the_minority(self) -> None:
        idle, popper, subscriber, other = *(self.used() for _ in "123"), self.used(1)
        popper.send("BLPOP", "jobs", 0)
        subscriber.ask("SUBSCRIBE", "news")
        self.cut()
        lines = idle, popper, subscriber, other
        self.assertEqual([line.closed for line in lines], [True, True, True, False])
        again = self.used()
        self.cluster.advance(60)
        self.assertEqual(again.ask("GET", "k"), b"v")

    def test_a_late_first_client_stays(self) -> None:
        self.cut(20)
        line = self.used()
        self.cluster.advance(5)
        self.assertFalse(line.closed)

    def test_a_short_partition_closes_nothing(self) -> None:
        line = self.used()
        self.cut(3.5)
        self.simulation.injector.heal()
        self.cluster.advance(10)
        self.assertFalse(line.closed)

    def test_a_worker_keeps_its_connection_while_it_gets_jobs(self) -> None:
        """Huey drops a popped job if its next command fails."""
        worker = self.used()
        self.cut(0)
        for job in range(60):
            worker.send("BRPOP", "jobs", 0)
            self.cluster.advance(0.1)
            self.connect(0).ask("LPUSH", "jobs", job, limit_s=5)
            self.assertEqual(worker.answer(), [b"jobs", b"%d" % job])
            self.assertEqual(worker.ask("HGET", "revoked", job, limit_s=5), None)
        worker.send("BRPOP", "jobs", 0)
        self.cluster.advance(2.5)
        self.assertEqual((worker.closed, worker.received()), (True, []))

    def test_a_pop_that_ends_during_the_close(self) -> None:
        worker = self.used()
        worker.ask("LPUSH", "jobs", "job")
        self.cut(4)
        self.cluster.disks[self.names[0]].delay_s = 2.5, 2.5
        self.assertEqual(worker.ask("BRPOP", "jobs", 0, limit_s=6), [b"jobs", b"job"])
        self.assertEqual(worker.ask("HGET", "revoked", "job"), None)
        self.assertTrue(self.cluster.advance(3, until=lambda: worker.closed))

    def count_until_closed(self, line: SimulatedRedisClient) -> tuple[int, int]:
        """Send pipelines of three INCR; return how many were sent, and answered."""
        sent = answered = 0
        self.cut(0)
        for _ in range(1000):
            if line.closed:
                break
            if sent == answered:
                line.write(encode_command("INCR", "n") * 3)
                sent += 3
            self.cluster.advance(0.01)
            answered += len(line.received())
        self.assertTrue(line.closed)
        self.assertEqual(self.connect(0).ask("GET", "n"), b"%d" % answered)
        return sent, answered

    def test_a_busy_client_has_a_reply_to_each_command(self) -> None:
        sent, answered = self.count_until_closed(self.used())
        self.assertEqual(sent, answered)

    def test_a_cluster_client_sees_a_command_fail_that_has_not_run(self) -> None:
        """It has asked another node, and would not ask again after a silent close."""
        self.connect(2).ask("CLUSTER", "SLOTS")
        idle, busy, subscriber = self.used(), self.used(), self.used()
        subscriber.ask("SUBSCRIBE", "news")
        self.cluster.advance(3)
        sent, answered = self.count_until_closed(busy)
        self.assertEqual(sent, answered + 3)
        self.cluster.advance(30)
        self.assertEqual((idle.closed, subscriber.closed), (False, True))
        idle.send("SET", "k", "new")
        self.assertTrue(idle.closed)
        self.assertEqual(self.connect(0).ask("GET", "k"), b"v")
