"""Raw commands, their replies, and the node's side of a Redis connection."""

from __future__ import annotations

from twisted_kvs.resp.connection.connection import RedisConnection
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)

INCR, PING = encode_command("INCR", "n"), encode_command("PING")
SLOW = "INCR runs", "SLEEP 3"


def side_of(line: SimulatedRedisClient) -> RedisConnection:
    """Return the node's side of a connection."""
    assert isinstance(line.protocol, RedisConnection)
    return line.protocol


def codes(replies: list[object]) -> list[str]:
    """Return the first word of each reply."""
    return [str(reply).split()[0] for reply in replies]
