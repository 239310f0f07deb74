"""
Redis clients that race at real nodes get replies that one Redis could give (R30).

``KVS_RACES`` is the number of histories, and ``KVS_ORACLE_SEED`` chooses others.
"""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from random import Random

from twisted_kvs.simulation.one_redis import RaceCall, demand_order
from twisted_kvs.simulation.racing import ORDER_S, PIPELINES, POLLS
from twisted_kvs.simulation.redis_client import encode_command, read_reply
from twisted_kvs.simulation.scripts import Racer, Scripts

from .harness import free_names
from .redis_servers import REPLY_S, SEED, Address, RedisServersCase

RACES = int(os.environ.get("KVS_RACES", "300"))
SETTLED_S = 6.0
"""After a slow answer the order is promised again after this."""


def _run(line: socket.socket, racer: Racer) -> float:
    """Send all calls of a client; return the longest wait for a reply."""
    data, at, longest_s = b"", 0, 0.0
    while racer.pipelines:
        since = time.monotonic()
        line.sendall(racer.send())
        while racer.awaited:
            try:
                reply, at = read_reply(data, at)
            except ValueError:
                more = line.recv(65536)
                assert more, "the server has closed the connection"
                data += more
                continue
            racer.receive(reply)
            now = time.monotonic()
            longest_s, since = max(longest_s, now - since), now
    return longest_s


def _together(clients: Sequence[tuple[Address, Racer]]) -> float:
    """Let clients race; return the longest wait for a reply."""
    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(len(clients)))
        lines = [
            stack.enter_context(socket.create_connection(address, REPLY_S))
            for address, _ in clients
        ]
        racers = [racer for _, racer in clients]
        for line, racer in zip(lines, racers, strict=True):
            if racer.readonly:
                line.sendall(encode_command("READONLY"))
                # A Redis that is no cluster refuses it, and shows the latest state.
                with line.makefile("rb") as replies:
                    replies.readline()
        return max(pool.map(_run, lines, racers))


def race(
    seed: int, addresses: Sequence[Address], serial: Callable[[], int]
) -> tuple[list[list[RaceCall]], float]:
    """Run a history on new keys; return its calls, and the longest wait for a reply."""
    rng, tick = Random(seed), count().__next__
    scripts = Scripts(rng, [f"r{serial()}" for _ in range(rng.randint(1, 2))], serial)
    racing = [(one, Racer(scripts.draw(PIPELINES), tick)) for one in addresses]
    reading = Racer(scripts.draw(PIPELINES, watches=False), tick, readonly=True)
    racing.append((rng.choice(addresses), reading))
    racing.append((rng.choice(addresses), Racer(scripts.polling(POLLS), tick)))
    closing = [(one, Racer(scripts.closing(), tick)) for one in addresses]
    longest_s = max(_together(racing), _together(closing))
    return [racer.calls for _, racer in (*racing, *closing)], longest_s


class OrderTests(RedisServersCase):
    """Six clients race for a key or two."""

    def test_the_model(self) -> None:
        """The search explains all that a real Redis replies."""
        redis, serial = self.start_redis(*free_names(1)), count(1).__next__
        for seed in range(SEED, SEED + RACES):
            demand_order(race(seed, [redis] * 4, serial)[0])

    def test_nodes(self) -> None:
        """At three replicas and a proxy; the machine must not stall for 0.4 s."""
        nodes, serial = self.start_nodes(free_names(4)), count(1).__next__
        faults: list[str] = []
        checked, promised_at = 0, 0.0
        for seed in range(SEED, SEED + 100 * RACES):
            began = time.monotonic()
            calls, longest_s = race(seed, nodes, serial)
            if longest_s >= ORDER_S:
                promised_at = time.monotonic() + SETTLED_S
            try:
                demand_order(calls)
            except AssertionError as error:
                if began < promised_at:
                    print(f"history {seed} has no order, after a slow answer")
                    continue
                faults.append(f"history {seed}: {error}")
            checked += 1
            if checked == RACES:
                break
        self.assertEqual((checked, len(faults)), (RACES, 0), "\n\n".join(faults[:3]))
