"""Clients of redis-py that write without a pause, and note what is acknowledged."""

from __future__ import annotations

import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from itertools import count

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.process.redis_servers import REPLY_S, Address


def connect(at: Address) -> redis.Redis:
    """Return a client that sends no command twice."""
    return redis.Redis(
        *at, retry=Retry(NoBackoff(), 0), socket_timeout=REPLY_S, decode_responses=True
    )


@dataclass
class Writer:
    """A client at one node, which sets, pushes and counts in turn."""

    name: str
    client: redis.Redis
    sent: Counter[str] = field(default_factory=Counter)
    acknowledged: dict[str, set[str]] = field(default_factory=dict)
    """The unique words of the commands that have got their reply, by command."""
    answered_at: float = 0.0
    """When the last acknowledged command was sent."""

    def run(self, stop: threading.Event) -> None:
        for number in count():
            word = f"{self.name}/{number}"
            for command in ("SET", word, 1), ("RPUSH", "q", word), ("INCR", "n"):
                self.sent[command[0]] += 1
                sent_at = time.monotonic()
                try:
                    self.client.execute_command(*command)
                except redis.RedisError:
                    time.sleep(0.05)
                else:
                    self.acknowledged.setdefault(command[0], set()).add(word)
                    self.answered_at = sent_at
            if stop.wait(0.005):
                return
