"""
Compares the keyspace events of random commands with those of a real Redis.

``KVS_ORACLE_SEED`` chooses other commands.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from itertools import count
from random import Random

from .harness import TWISTD, free_names
from .oracle_case import Line, OracleCase
from .redis_commands import Commands, Words
from .redis_families import FAMILIES
from .redis_servers import REDIS_8, SEED, Address

COMMANDS = 10_000
_LEFT_OUT = {b"MULTI", b"EXEC", b"DISCARD", b"RESET", b"HELLO", b"AUTH", b"WAIT"}
_END = b"__keyevent@0__:set", b"end"


def pipelines(
    rng: Random, family: tuple[str, ...], *, is_old: bool
) -> list[list[Words]]:
    """Return single commands, pipelines and transactions, mostly of one family."""
    commands, drawn = Commands(rng, family), []
    for _ in range(20):
        size = rng.choice([1, 1, 4, 12])
        batch = [words for _ in range(size) for words in commands.draw()]
        batch = [words for words in batch if words[0].upper() not in _LEFT_OUT]
        batch = [words for words in batch if not (is_old and _is_past_set(words))]
        drawn.append([[b"MULTI"], *batch, [b"EXEC"]] if rng.random() < 0.2 else batch)
    return drawn


def _is_past_set(words: Words) -> bool:
    """Return whether a SET's time has passed.  Only Redis 7.0 stores its value."""
    name, *others = map(bytes.upper, words)
    return (
        name == b"SET" and b"1" in others[2:] and bool({b"EXAT", b"PXAT"} & {*others})
    )


def heard(subscriber: Line, *, is_old: bool) -> list[tuple[bytes, bytes]]:
    """Return the channel and text of each message before the event of ``end``."""
    messages: list[tuple[bytes, bytes]] = []
    while _END not in messages[-1:]:
        _, (_, _, (_, channel), (_, text)) = subscriber.read()
        # Redis 7.0 creates no consumer for a read or claim that finds nothing.
        if not (is_old and b"consumer" in channel + text):
            messages.append((channel, text))
    return messages


class EventsCase(OracleCase):
    """Three replicas and a proxy, each with a subscriber, beside a Redis."""

    def line(self, at: Address) -> Line:
        return self.enterContext(closing(Line(at)))

    def compare(
        self,
        total: int,
        command: Sequence[str] = TWISTD,
        *,
        program: str = "redis-server",
        families: Sequence[tuple[str, ...]] = ((), *FAMILIES),
        **settings: str,
    ) -> None:
        *names, spare = free_names(5)
        redis = self.start_redis(spare, program=program)
        nodes = self.start_nodes(names, command, **settings)
        subscribers = [self.line(at) for at in (redis, *nodes)]
        for line in subscribers:
            line.ask([b"CONFIG SET notify-keyspace-events AKEn".split()])
            line.ask([[b"PSUBSCRIBE", b"__key*"]])
        theirs, ours = self.line(redis), [self.line(at) for at in nodes]
        is_old = program != REDIS_8
        for seed in count(SEED):
            rng, node = Random(seed), ours[seed % len(ours)]
            told = [f"KVS_ORACLE_SEED={seed}"]
            for pipeline in pipelines(rng, rng.choice(families), is_old=is_old):
                theirs.ask(pipeline)
                replies = node.ask(pipeline)
                told += map(str, zip(pipeline, replies, strict=True))
                total -= len(pipeline)
            for line in theirs, node:
                line.ask([[b"SELECT", b"0"], [b"FLUSHALL"], [b"SET", b"end", b""]])
            expected, *found = [heard(one, is_old=is_old) for one in subscribers]
            for messages in found:
                self.assertEqual(messages, expected, "\n".join(told))
            if total <= 0:
                return
