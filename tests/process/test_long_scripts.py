"""Long scripts get their replies at a proxy, too, and run once."""

from __future__ import annotations

import socket
from unittest import SkipTest

from twisted_kvs.simulation.world.redis_client import encode_command

from .harness import free_names, wait_until
from .redis_servers import REPLY_S, RedisServersCase

CLEAR = "for _, key in ipairs(redis.call('keys', '*')) do redis.call('del', key) end"
SLOW = "while os.clock() < 7 do end return redis.call('incr', KEYS[1])"
"""Takes longer than redis-py waits, on any machine."""


class LongScriptTests(RedisServersCase):
    """Three replicas and a proxy, which has the client."""

    def test_replies(self) -> None:
        """A script deletes 2,000 keys one by one; an endless one gets its error."""
        proxy = self.start_nodes(free_names(4), KVS_SCRIPT_CPU_S="0.25")[-1]
        line = socket.create_connection(proxy, REPLY_S)
        with line, line.makefile("rb") as replies:

            def ask(*words: str | int) -> bytes:
                line.sendall(encode_command(*words))
                return replies.readline()

            for part in range(8):
                ask("MSET", *[f"page:{part}:{n // 2}" for n in range(500)])
            self.assertEqual(ask("DBSIZE"), b":2000\r\n")
            self.assertEqual(ask("EVAL", CLEAR, 0), b"$-1\r\n")
            self.assertEqual(ask("DBSIZE"), b":0\r\n")
            for script in ["while true do end", "while true do redis.call('ping') end"]:
                self.assertIn(b"250 ms of CPU time", ask("EVAL", script, 0))

    def test_default_client(self) -> None:
        """With no option set, redis-py sends a slow script again; it runs once."""
        import redis  # The README's test command does without it.

        if redis.VERSION < (8,):
            raise SkipTest("an older redis-py has no timeout")
        proxy = self.start_nodes(free_names(4), KVS_SCRIPT_CPU_S="60")[-1]
        with redis.Redis(*proxy) as client:
            with self.assertRaisesRegex(redis.ResponseError, "^BUSY a call with"):
                client.eval(SLOW, 1, "runs")
            wait_until("the script has ended", lambda: client.get("runs"), REPLY_S)
            self.assertEqual(client.incrby("runs", 0), 1)
