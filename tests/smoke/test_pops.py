"""A pop whose reply does not reach its client loses nothing (R43); needs sockets."""

from __future__ import annotations

import contextlib
import socket
import struct
import time
from typing import Any

from tests.process.harness import free_names, wait_serving, wait_until
from tests.process.redis_servers import REPLY_S, RedisServersCase, converse
from twisted_kvs.simulation.world.redis_client import encode_command, read_reply

UNDONE_S = 2.5
"""An idle primary has undone an unconfirmed pop by then."""


def replies_of(line: socket.socket) -> list[object]:
    """Read until the connection ends, and return the complete replies."""
    pieces, replies, at = [], [], 0
    with contextlib.suppress(ConnectionResetError):
        while piece := line.recv(2**20):
            pieces.append(piece)
    data = b"".join(pieces)
    with contextlib.suppress(ValueError):
        while True:
            reply, at = read_reply(data, at)
            replies.append(reply)
    return replies


class PopTests(RedisServersCase):
    """Clients of one node close early, or read late."""

    def setUp(self) -> None:
        super().setUp()
        [self.at] = self.start_nodes(free_names(1))

    def ask(self, *command: str | bytes | int) -> Any:
        return read_reply(converse(self.at, [command]))[0]

    def pop(self, key: str, times: int = 1, *, blocks: bool = False) -> socket.socket:
        """Send pops on a new connection; they leave when it ends, or after 0.2 s."""
        line = self.enterContext(socket.socket())
        line.settimeout(REPLY_S)
        line.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 50_000)
        line.connect(self.at)
        command = ("BLPOP", key, 0) if blocks else ("LPOP", key)
        line.sendall(encode_command(*command) * times, socket.MSG_MORE)
        return line

    def wait_for_length(self, key: str, length: int) -> None:
        wait_until(f"{key} has {length}", lambda: self.ask("LLEN", key) == length)

    def test_closed_connections(self) -> None:
        """Only the element of a client that has closed before the reply returns."""
        for key in ("closed", "ended", "reset"):
            self.ask("RPUSH", key, "a")
        self.pop("closed").close()
        ended, reset = self.pop("ended"), self.pop("reset")
        ended.shutdown(socket.SHUT_WR)
        self.assertEqual(replies_of(ended), [b"a"])
        # Some libraries close all their connections with a reset.
        reset.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.assertEqual(read_reply(reset.recv(99))[0], b"a")
        reset.close()
        time.sleep(UNDONE_S)
        self.wait_for_length("closed", 1)
        self.assertEqual(self.ask("EXISTS", "ended", "reset"), 0)

    def test_blocking_pops_that_need_not_wait(self) -> None:
        """The same holds for them."""
        for key in ("closed", "ended"):
            self.ask("RPUSH", key, "a")
        self.pop("closed", blocks=True).close()
        ended = self.pop("ended", blocks=True)
        ended.shutdown(socket.SHUT_WR)
        self.assertEqual(replies_of(ended), [[b"ended", b"a"]])
        time.sleep(UNDONE_S)
        self.wait_for_length("closed", 1)
        self.assertEqual(self.ask("EXISTS", "ended"), 0)

    def test_http(self) -> None:
        """An element returns unless its whole answer has left, however late."""
        host, port = self.nodes[0].name.split(":")
        lines = {}
        for key, size in ("closed", 1), ("read", 1), ("cut", 2**22), ("slow", 2**22):
            self.ask("RPUSH", key, b"~" * size)
            lines[key] = line = self.enterContext(socket.socket())
            line.settimeout(REPLY_S)
            line.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 50_000)
            line.connect((host, int(port)))
            body = b'{"commands": [["LPOP", "%b"]]}' % key.encode()
            head = b"POST /v1/commands HTTP/1.0\r\nContent-Type: application/json\r\n"
            head += b"Content-Length: %d\r\n\r\n" % len(body)
            line.sendall(head + body, socket.MSG_MORE)
            if key != "closed":
                self.assertIn(b" 200 ", line.recv(20))
            if key != "slow":
                line.close()
        time.sleep(UNDONE_S)
        with lines["slow"].makefile("rb") as answer:
            self.assertEqual(answer.read().count(b"~"), 2**22)
        time.sleep(UNDONE_S)
        self.wait_for_length("closed", 1)
        self.wait_for_length("cut", 1)
        self.assertEqual(self.ask("EXISTS", "read", "slow"), 0)

    def test_a_stop_cuts_off_replies(self) -> None:
        """A slow client keeps what it has got, and all other elements return."""
        jobs = [b"%5000d" % n for n in range(100)]
        self.ask("RPUSH", "many", *jobs)
        for key in ("large", "slow"):
            self.ask("RPUSH", key, bytes(8 * 2**20))
        large, slow, many = self.pop("large"), self.pop("slow"), self.pop("many", 100)
        for line in (large, slow, many):
            line.recv(1, socket.MSG_PEEK)
        time.sleep(UNDONE_S)
        slow.shutdown(socket.SHUT_WR)
        self.assertEqual(len(replies_of(slow)), 1)
        [node] = self.nodes
        node.stop()
        got = replies_of(many)
        self.assertEqual(replies_of(large), [])
        self.assertIn(len(got), range(1, len(jobs)))
        node.start()
        node.ready()
        wait_serving(node.name)
        self.wait_for_length("large", 1)
        self.wait_for_length("many", len(jobs) - len(got))
        self.assertCountEqual(got + self.ask("LRANGE", "many", 0, -1), jobs)
        self.assertEqual(self.ask("LLEN", "slow"), 0)
