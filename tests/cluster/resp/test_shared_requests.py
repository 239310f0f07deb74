"""The commands of different clients share a request, but not their fate (R59)."""

from __future__ import annotations

from typing import Any

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.requests.queues import blocked
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.requests.write.coalescer import WriteCoalescer
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient


class SharedCase(RedisCase):
    """Clients of one node, and the write requests that it executes."""

    def begin(self, clients: int, **tuned: Any) -> list[SimulatedRedisClient]:
        self.start(1, k=1, **tuned)
        self.cluster.advance(1)
        self.ask_redis = self.connect().ask
        lines = [self.connect() for _ in range(clients)]
        for line in lines:
            line.ask("GET", "first")
        self.requests: list[KeyRequest] = []
        execute = WriteCoalescer.execute

        def noted(coalescer: WriteCoalescer, request: KeyRequest) -> object:
            self.requests.append(request)
            return execute(coalescer, request)

        self.patch(WriteCoalescer, "execute", noted)
        return lines


class SetTests(SharedCase):
    """SETs that arrive while the first one waits for the disk."""

    def send(self, lines: list[SimulatedRedisClient], *commands: str) -> None:
        for line, command in zip(lines, commands, strict=True):
            line.send(*command.split())

    def test_one_request(self) -> None:
        """Each keeps its database and its TTL, and the last one of a key counts."""
        lines = self.begin(5)
        lines[4].ask("SELECT", 1)
        self.send(
            lines, "SET a 1", "SET b 2 EX 60", "SETEX c 9 3", "SET c 4", "SET b 5"
        )
        self.assertEqual([line.answer() for line in lines], ["OK"] * 5)
        self.assertEqual([len(one.keys) for one in self.requests], [1, 3])
        self.assertEqual(self.ask_redis("MGET", *"abc"), [b"1", b"2", b"4"])
        self.assertEqual([self.ask_redis("TTL", key) for key in "abc"], [-1, 60, -1])
        self.assertEqual(lines[4].ask("GET", "b"), b"5")

    def test_the_next_command_waits(self) -> None:
        """A command that arrives meanwhile runs after the SET of its client."""
        lines = self.begin(3)
        self.send(lines, "SET a 1", "SET b 2", "SET c 3")
        lines[2].send("INCR", "c")
        self.cluster.advance(0.5)
        self.assertEqual(
            [line.received() for line in lines], [["OK"], ["OK"], ["OK", 4]]
        )

    def test_a_client_closes(self) -> None:
        """After a stall, the node also writes for the clients that have closed."""
        lines = self.begin(3)
        self.send(lines, "SET a 1", "SET gone 2", "SET stays 3")
        lines[1].hang_up()
        self.simulation.injector.pause(0, 1500)
        self.cluster.advance(2)
        self.assertEqual(lines[2].received(), ["OK"])
        self.assertEqual(self.ask_redis("MGET", "gone", "stays"), [b"2", b"3"])

    def test_at_the_cap(self) -> None:
        """A SET that frees room is taken, although its neighbour is refused."""
        lines = self.begin(3, data_bytes_max=10_000)
        for key in "abc":
            self.assertEqual(self.ask_redis("SET", key, "x" * 4500), "OK")
        self.assertEqual(self.ask_redis("SET", "a", "x" * 4400), "OK")
        values = [f"a {'x' * 4300}", f"new {'x' * 1000}", f"b {'x' * 4400}"]
        self.send(lines, *[f"SET {value}" for value in values])
        first, refused, smaller = [line.answer() for line in lines]
        self.assertEqual([first, smaller], ["OK", "OK"])
        self.assert_refused(refused, "OOM")


class WorkerTests(SharedCase):
    """Workers that wait on empty queues."""

    def test_timeouts_share_requests(self) -> None:
        """Of many workers none times out early, or later than by one tick."""
        lines = self.begin(100)
        for line in lines:
            line.send("BRPOP", "jobs", "0.9")
            self.cluster.advance(0.005)
        self.requests.clear()
        self.cluster.advance(0.395)
        self.assertEqual([line.received() for line in lines], [[]] * 100)
        self.cluster.advance(0.51 + blocked.TICK_S)
        self.assertEqual([line.received() for line in lines], [[None]] * 100)
        self.assertLess(len(self.requests), 40)

    def test_many_queues(self) -> None:
        """Their keys are not loaded for the request; a job in any of them is found."""
        [line] = self.begin(1)
        queues = [f"queue{number}" for number in range(270)]
        line.send("BRPOP", *queues, 0)
        self.cluster.advance(1.5)
        self.assertEqual({tuple(one.keys) for one in self.requests}, {()})
        self.ask_redis("RPUSH", "queue200", "a", "b")
        self.assertEqual(line.answer(limit_s=0.1), [b"queue200", b"b"])
        self.ask_redis("RPUSH", "queue100", "c")
        popped = [line.ask("BRPOP", *queues, 0) for _ in range(2)]
        self.assertEqual(popped, [[b"queue100", b"c"], [b"queue200", b"a"]])
