"""
Too much of everything, at a real node in a cluster: it answers on, and in time.

What a node takes it answers within the promised second; what is above its limits it
refuses at once; its memory stays below a bound; and gossip goes on meanwhile.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event, Thread

from tests.process.asking import get, put, status
from tests.process.harness import free_names, wait_until
from tests.process.timing import limit_s
from tests.worst.case import WorstCase
from tests.worst.crowd import (
    OpenLoop,
    allow_files,
    close_all,
    connect_many,
    count_statuses,
    open_files,
    resident_bytes,
    send_if_taken,
)
from twisted_kvs.core.memory_limits import PLENTY

FILES = 18_000
IDLE = 5000
SLOW = 200
VANISHING = 300
LOAD_S = 10
CALM = 256
TIMES = 1.2
"""How much more than it can do a node is asked at first."""
CONNECTIONS = 4000
KEYS = 100
MIB = 2**20
BODIES = 32 * MIB
CONNECTION_BYTES = 16 * 1024
"""Of an idle connection, at most."""
BESIDE_BYTES = 48 * MIB
"""For what a node holds and does besides: its store's caches, what it is answering."""
HALF_PUT = b"PUT /kv-store/k HTTP/1.1\r\nContent-Length: 100000\r\n\r\nval="
HEAD = b"GET /kv-store/k HTTP/1.1 and so on, one letter after the other"
SLOW_END_S = 40.0
"""30 s are given to a request, and one more for 64 KiB of it."""
REFUSED_S = {0.5: 0.3, 0.99: 0.75}
"""What part of the refusals takes how long at most: most of it in the sockets."""
BESIDE_S = 0.2
"""What the clients' process adds to the time of an answer when it is busy itself."""


class OverloadTests(WorstCase):
    """One of two nodes, and its clients."""

    def setUp(self) -> None:
        """Start two replicas; one of them is overloaded."""
        super().setUp()
        allow_files(FILES)
        self.victim, self.friend = free_names(2)
        self.settings: dict[str, str] = {}
        self.most_bytes = 0
        self.late: list[float] = []

    def start(self, **settings: str) -> None:
        """Start the nodes, the victim with settings of its own."""
        self.cluster([self.victim, self.friend], 2)
        if settings:
            node = self.named(self.victim)
            node.stop()
            node.settings |= settings
            node.start()
            node.ready()
            wait_until(
                "it serves", lambda: status(self.victim)["standing"] == "serving"
            )
        for number in range(KEYS):
            assert put(self.victim, f"key{number}", "v" * 100).status in (200, 201)

    @property
    def pid(self) -> int:
        """The victim's process."""
        return self.named(self.victim).pid

    @contextmanager
    def watched(self) -> Iterator[None]:
        """Watch the victim's memory, and whether what its peer writes reaches it."""
        over = Event()
        before = resident_bytes(self.pid)
        self.most_bytes = self.arrived = 0
        self.believed_dead = False

        def watch() -> None:
            number = 0
            while not over.wait(0.2):
                number += 1
                put(self.friend, "beacon", str(number))
                self.most_bytes = max(
                    self.most_bytes, resident_bytes(self.pid) - before
                )
                self.believed_dead |= self.victim not in status(self.friend)["alive"]
                # The friend is told in each exchange what the victim has.
                peers = status(self.friend)["peers"]
                self.late.append(peers[self.victim]["lag_s"] or 0.0)

        thread = Thread(target=watch)
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join(10)

    def assert_alive_and_told(self, within_s: float = 5.0) -> None:
        """Its peer never believed it dead, and got its writes across."""
        self.assertFalse(self.believed_dead)
        self.assertLess(max(self.late, default=0.0), within_s)

    def request(self, number: int) -> bytes:
        """Make a request: three of four are writes, which cost a node more."""
        path = f"/kv-store/key{number % KEYS}"
        if number % 4 == 0:
            return f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode()
        body = f"val=value+{number}"
        head = f"PUT {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}"
        return f"{head}\r\n\r\n{body}".encode()

    def assert_answers(self) -> None:
        """An ordinary client is answered, in time."""
        for ask in (
            lambda: get(self.victim, "key1"),
            lambda: put(self.victim, "key1", "again"),
        ):
            answer = ask()
            self.assertEqual(answer.status, 200)
            self.assert_in_time([answer.seconds])

    def test_idle_connections(self) -> None:
        """Thousands of idle connections cost little and delay no other client."""
        self.start()
        with self.watched():
            crowd = connect_many(self.victim, IDLE)
            wait_until("all are accepted", lambda: open_files(self.pid) > IDLE)
            self.assert_answers()
            beats = len(self.late)
            wait_until("a beat of gossip", lambda: len(self.late) > beats + 5)
            self.assertEqual(count_statuses(crowd), {"open": IDLE})
        grown = self.most_bytes
        close_all(crowd)
        self.report(f"{IDLE} idle connections: {grown / MIB:.0f} MiB")
        self.assertLess(grown, IDLE * CONNECTION_BYTES + BESIDE_BYTES)
        self.assert_alive_and_told()

    def test_more_connections_than_the_limit(self) -> None:
        """Idle ones give way; where all are busy, newcomers are refused, peers not."""
        limit = 300
        self.start(KVS_CONNECTIONS_MAX=str(limit))
        with self.watched():
            idle = connect_many(self.victim, 2 * limit)
            self.assert_answers()
            self.assertGreaterEqual(count_statuses(idle)["open"], limit - 10)
            busy = connect_many(self.victim, limit)
            for one in busy:
                one.sendall(HALF_PUT)
            wait_until("all are busy", lambda: count_statuses(idle)["open"] < 10)
            refused = get(self.victim, "key1")
            self.assertEqual(refused.status, 503)
            self.assertEqual(refused.headers["retry-after"], "1")
            self.assert_in_time([refused.seconds])
            self.late.clear()
            wait_until("a beat of gossip", lambda: len(self.late) > 15)
            close_all(busy)
            wait_until("room", lambda: get(self.victim, "key1").status == 200)
        close_all(idle)
        self.report(f"{3 * limit} connections of {limit}: refused at once")
        self.assert_alive_and_told()

    def test_slow_and_vanishing_clients(self) -> None:
        """Clients that are slow or leave in mid-body are dropped; others are served."""
        self.start()
        slow_heads = connect_many(self.victim, SLOW)
        slow_bodies = connect_many(self.victim, SLOW)
        with self.watched():
            for one in slow_bodies:
                one.sendall(HALF_PUT)
            for one in connect_many(self.victim, VANISHING):
                one.sendall(HALF_PUT)
                one.close()
            began = time.monotonic()
            open_ = 2 * SLOW
            while open_ and time.monotonic() < began + SLOW_END_S:
                for number, one in enumerate((*slow_heads, *slow_bodies)):
                    letter = HEAD[len(self.late) % len(HEAD)] if number < SLOW else 0x61
                    send_if_taken(one, bytes([letter]))
                self.assert_answers()
                told = count_statuses((*slow_heads, *slow_bodies))
                open_ = told["open"]
                time.sleep(1.0)
            ended = time.monotonic() - began
        close_all((*slow_heads, *slow_bodies))
        self.report(f"{2 * SLOW} slow clients were let go within {ended:.0f} s")
        self.assertEqual(open_, 0, told)
        self.assert_alive_and_told()
        self.assertLess(self.most_bytes, 2 * SLOW * CONNECTION_BYTES + BESIDE_BYTES)

    def test_unfinished_bodies_and_unread_answers(self) -> None:
        """Unfinished bodies and unread answers take a limited number of bytes."""
        self.start(KVS_BODY_BYTES_IN_FLIGHT_MAX=str(BODIES))
        self.assertIn(put(self.victim, "great", "x" * MIB).status, (200, 201))
        senders = connect_many(self.victim, 100)
        askers = connect_many(self.victim, 300)
        with self.watched():
            head = b"PUT /kv-store/k HTTP/1.1\r\nContent-Length: %d\r\n\r\n" % MIB
            for one in senders:
                send_if_taken(one, head + b"x" * (MIB - 10))
            for one in askers:
                one.sendall(b"GET /kv-store/great HTTP/1.1\r\n\r\n" * 20)
            wait_until("a beat of gossip", lambda: len(self.late) > 15)
            refused = count_statuses(senders)["503"]
        close_all((*senders, *askers))
        grown = self.most_bytes
        self.report(
            f"100 unfinished bodies, 6000 untaken answers: {grown / MIB:.0f} MiB"
        )
        self.assertGreaterEqual(refused, 100 - BODIES // MIB)
        bound = 2 * BODIES + 3 * PLENTY.answers_bytes + 400 * CONNECTION_BYTES
        self.assertLess(grown, bound + BESIDE_BYTES)
        self.assert_alive_and_told()
        wait_until("room", lambda: get(self.victim, "key1").status == 200)

    def report(self, line: str) -> None:
        """Print what was measured."""
        print(f"\n  {line}; {max(self.late, default=0):.2f} s behind its peer at most")

    def test_more_than_it_can_do(self) -> None:
        """A node does what it can, and refuses the rest."""
        self.start()
        # Enough that the node is never idle while it waits for its disk.
        calm = OpenLoop(self.victim, connections=CALM, request=self.request)
        calm.run(3.0)
        calm.close()
        rate = calm.heard.count(200, 201) / 3.0
        load = OpenLoop(self.victim, connections=CONNECTIONS, request=self.request)
        with self.watched():
            load.run(LOAD_S, TIMES * rate)
        load.close()
        heard = load.heard
        print(
            f"{rate:.0f} requests/s alone; {load.sent / LOAD_S:.0f}/s for {LOAD_S} s:"
        )
        print(f"  {heard.shown()}; {heard.broken} broken")
        self.report(f"grew by {self.most_bytes / MIB:.0f} MiB")
        self.assertEqual(set(heard.seconds) - {200, 201, 503, 504}, set())
        self.assertGreater(heard.count(503), 0.1 * load.sent, "it was not too much")
        self.assertGreater(heard.count(200, 201), 0.3 * rate * LOAD_S)
        self.assertEqual((heard.broken, heard.without_retry_after), (0, 0))
        self.assertLess(heard.slowest(200, 201, 503), limit_s(1.0 + BESIDE_S))
        for part, seconds in REFUSED_S.items():
            self.assertLess(heard.percentile(part, 503), seconds, "not at once")
        self.assert_alive_and_told()
        self.assertLess(self.most_bytes, CONNECTIONS * CONNECTION_BYTES + BESIDE_BYTES)
