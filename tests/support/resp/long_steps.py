"""Transactions and scripts that take long, and a cluster that runs them."""

from __future__ import annotations

from twisted_kvs.requests.write import long_writes
from twisted_kvs.simulation.model.linearizability import LUA
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)

from .redis_case import RedisCase

SCRIPTS = {
    "SLEEP": LUA["slow"],
    "FIND": "return redis.call('keys', ARGV[1])",
    "CHANGE": "redis.call('set', ARGV[1], 'new')",
}
PAIRS = " ".join(f"k{n} new" for n in range(40))
MANY = " ".join(f"m{n} new" for n in range(400))
KEYS = " ".join(f"k{n}" for n in range(40))


def send_together(line: SimulatedRedisClient, *commands: str) -> None:
    """Send a transaction; ``SCRIPTS`` has further names for its commands."""
    for command in "MULTI", *commands, "EXEC":
        name, *words = command.split()
        start = ("EVAL", SCRIPTS[name], "0") if name in SCRIPTS else (name,)
        line.write(encode_command(*start, *words))


def outcome(line: SimulatedRedisClient) -> object:
    """Return the reply to EXEC; None if it has not come."""
    replies = [one for one in line.received() if one not in ("OK", "QUEUED")]
    return replies[-1] if replies else None


class LongStepCase(RedisCase):
    """Three replicas and a proxy.  The first is the primary; ten writes are many."""

    def setUp(self) -> None:
        self.patch(long_writes, "APPLIED_MAX", 10)
        self.begin()

    def begin(self, **tuned: object) -> None:
        self.start(4, 3, fold_versions=4, **tuned)
        self.cluster.advance(2)
        self.lines = [self.connect(at) for at in range(4)]
        self.long = self.connect(3)
        for line in *self.lines, self.long:
            line.ask("SET", "k", "old")

    def start_long(self, *commands: str) -> None:
        send_together(self.long, *commands)
        self.cluster.advance(0.5)

    def assert_everywhere(self, command: str, reply: object) -> None:
        self.cluster.advance(3, until=self.cluster.converged)
        for line in self.lines:
            line.received()
            self.assertEqual(line.ask(*command.split()), reply)
