"""Clients that close their sockets early, at a real node and at a real Redis."""

from __future__ import annotations

import socket
import subprocess

from twisted_kvs.simulation.world.redis_client import encode_command

from .balancing import HAPROXY
from .harness import free_names, wait_until
from .redis_servers import REPLY_S, Address, RedisServersCase, converse

SLOW = "EVAL", "for _ = 1, 2e8 do end", "0"
POP, INCR = ("LPOP", "q"), ("INCR", "n")
BALANCER = """\
listen redis
    mode tcp
    bind {}
    server node {}:{}
"""


def send_and_end(at: Address, *commands: tuple[str, ...]) -> bytes:
    """Send commands, close that direction, and return all replies."""
    with socket.create_connection(at, REPLY_S) as line:
        line.sendall(b"".join(encode_command(*one) for one in commands))
        line.shutdown(socket.SHUT_WR)
        with line.makefile("rb") as replies:
            return replies.read()


class ClosedConnectionTests(RedisServersCase):
    """One node.  It has no TLS, with which a client cannot close only one direction."""

    def setUp(self) -> None:
        super().setUp()
        name, self.other = free_names(2)
        [self.port] = self.start_nodes([name])

    def test_as_in_redis(self) -> None:
        """The commands behind a slow one run, with and without replies."""
        push, off = ("RPUSH", "q", "a", "b", "c"), ("CLIENT", "REPLY", "OFF")
        ours, theirs = (
            (
                send_and_end(at, push, SLOW, POP, INCR),
                send_and_end(at, off, SLOW, POP, INCR),
                send_and_end(at, ("BLPOP", "empty", "0"), INCR),
                converse(at, [("GET", "n"), ("LRANGE", "q", 0, -1)]),
            )
            for at in (self.port, self.start_redis(self.other))
        )
        self.assertEqual(ours, theirs)

    def test_pop_behind_a_balancer(self) -> None:
        """The element returns, although the balancer takes data for a gone client."""
        if HAPROXY is None:
            self.skipTest("needs haproxy")
        config = self.directory / "haproxy.cfg"
        config.write_text(BALANCER.format(self.other, *self.port))
        balancer = subprocess.Popen(
            [HAPROXY, "-q", "-db", "-f", config], stderr=subprocess.DEVNULL
        )
        self.addCleanup(balancer.wait)
        self.addCleanup(balancer.kill)
        host, port = self.other.split(":")
        at = host, int(port)
        converse(self.port, [("RPUSH", "q", "a")])
        with wait_until("it listens", lambda: socket.create_connection(at)) as line:
            transaction = ("MULTI",), SLOW, POP, INCR, ("EXEC",)
            line.sendall(b"".join(encode_command(*one) for one in transaction))
            with line.makefile("rb") as replies:
                for _ in transaction[:-1]:
                    replies.readline()

        def has_returned() -> bool:
            replies = converse(self.port, [("GET", "n"), ("LLEN", "q")])
            return replies.startswith(b"$1\r\n1\r\n:1\r\n")

        wait_until("the element is back", has_returned, REPLY_S)
