"""Reads the notifications about keys that a client has received."""

from __future__ import annotations

from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient

PATTERN = "__keyspace@0__:*"


def told(line: SimulatedRedisClient) -> list[str]:
    """Return the key and event of each message that has come since last asked."""
    return [
        (message[2].partition(b":")[2] + b" " + message[3]).decode()
        for message in line.received()
        if isinstance(message, list)
    ]
