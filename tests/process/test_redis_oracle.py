"""
Random commands get the same replies from our nodes as from a real Redis.

``KVS_ORACLE_SEED`` chooses other histories.  ``_comparable`` leaves out only what
``docs/redis.md`` names as a difference, or what differs between two runs of Redis.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from random import Random
from typing import Any

from twisted_kvs.simulation.redis_client import encode_command

from .harness import free_names
from .redis_commands import ALL_KEYS, APART_S, FAR_S, Commands, Words
from .redis_servers import REPLY_S, SEED, Address, RedisServersCase

HISTORIES, STEPS = 100, 40
_PER_SECOND = {b"TTL": 1, b"PTTL": 1000, b"EXPIRETIME": 1, b"PEXPIRETIME": 1000}
_NOT_IN_MULTI = b"WAIT", b"SUBSCRIBE", b"PSUBSCRIBE"
OK = "+", b"OK"


class Line:
    """A connection that returns each reply with the mark of its type."""

    def __init__(self, address: Address) -> None:
        self._socket = socket.create_connection(address, REPLY_S)
        self._file = self._socket.makefile("rb")
        self.queued: list[Words] | None = None
        """The commands since MULTI."""

    def close(self) -> None:
        self._file.close()
        self._socket.close()

    def ask(self, words: Words, *, inline: bool = False) -> Any:
        """Return what is comparable of the reply to a command."""
        self._socket.sendall(_typed(words) if inline else encode_command(*words))
        reply = self._read()
        name, queued = words[0].upper(), self.queued
        if queued is None:
            self.queued = [] if (name, reply) == (b"MULTI", OK) else None
        elif reply == ("+", b"QUEUED"):
            queued.append(words)
        elif name == b"EXEC" or reply in (OK, ("+", b"RESET")):
            self.queued = None
            if isinstance(reply[1], list):
                pairs = zip(queued, reply[1], strict=True)
                return reply[0], [_comparable(*pair) for pair in pairs]
        return _comparable(words, reply)

    def _read(self) -> tuple[str, Any]:
        line = self._file.readline()
        assert line, "the connection was closed"
        mark, text = chr(line[0]), line[1:-2]
        if mark in "+-_" or (mark != ":" and text == b"-1"):
            return mark, text
        if mark == ":":
            return mark, int(text)
        if mark in "$=":
            return mark, self._file.read(int(text) + 2)[:-2]
        return mark, [self._read() for _ in range(int(text) * (1 + (mark == "%")))]


def _typed(words: Words) -> bytes:
    """Return a command as a line of text."""
    quoted = [
        word if word.isalnum() else b'"%b"' % b"".join(b"\\x%02x" % at for at in word)
        for word in words
    ]
    return b" ".join(quoted) + b"\r\n"


def _comparable(words: Words, reply: tuple[str, Any]) -> Any:
    name, (mark, content) = words[0].upper(), reply
    if mark == "-":
        # Without the name of a subcommand.
        return mark, re.sub(rb"\|[a-z]+'", b"'", content).decode(errors="replace")
    if mark == "+":
        return reply
    if name in _PER_SECOND and content > 0:
        seconds = content // _PER_SECOND[name]
        if seconds >= FAR_S:
            return mark, "far"
        # The times of EXAT and PXAT are the same in each run.
        is_fixed = not name.endswith(b"TTL") and seconds >= 4 * 10**9
        return mark, content if is_fixed else About(seconds)
    match name:
        case b"TIME" | b"ROLE" | b"INFO" | b"WAIT" | b"COMMAND":
            return mark
        case b"CLIENT" if words[1].upper() != b"GETNAME":
            return mark
        case b"KEYS":
            return mark, sorted(content)
        case b"SCAN":
            return mark, content[0], sorted(content[1][1])
        case b"RANDOMKEY":
            return mark, content in {b"-1", b""}
        case b"HELLO":
            # Without the version of the server, and the number of the client.
            return mark, content[:3], content[4:7], content[8:]
    return reply


class About:
    """A time that depends on when a command has run."""

    def __init__(self, seconds: int) -> None:
        self.seconds = seconds

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, About) and abs(self.seconds - other.seconds) < APART_S / 2
        )

    def __hash__(self) -> int:
        return 0

    def __repr__(self) -> str:
        return f"about {self.seconds} s"


def history(rng: Random) -> Iterator[tuple[int, Words]]:
    """Yield commands, each with the one of two clients that sends it."""
    commands = Commands(rng)
    yield 0, [b"FLUSHALL"]
    for client in (0, 1):
        yield client, commands.fill("HELLO protocol")
    for _ in range(STEPS):
        client, chance = rng.randrange(2), rng.random()
        if chance < 0.82:
            yield client, commands.draw()
        elif chance < 0.85:
            kind = rng.choice(["", "P"])
            yield client, commands.fill(f"{kind}SUBSCRIBE channel")
            yield client, commands.draw()
            yield client, commands.fill("PING value?")
            yield client, commands.fill(f"{kind}UNSUBSCRIBE")
        else:
            for _ in range(rng.randrange(3)):
                yield client, commands.fill("WATCH key key*")
            for _ in range(rng.randrange(4)):
                yield 1 - client, commands.draw()
            yield client, [b"MULTI"]
            for _ in range(rng.randrange(6)):
                is_watch = rng.random() < 0.05
                yield client, [b"WATCH", b"a"] if is_watch else commands.draw()
            yield client, [b"EXEC" if rng.random() < 0.9 else b"DISCARD"]


class OracleTests(RedisServersCase):
    """Three replicas and a proxy, beside a Redis."""

    def test_same_replies(self) -> None:
        """Each node answers as Redis does, in RESP2, RESP3 and to lines of text."""
        *names, spare = free_names(5)
        redis, nodes = self.start_redis(spare), self.start_nodes(names)
        differences = []
        for seed in range(SEED, SEED + HISTORIES):
            # All pairs of nodes come in turn.
            first, second = nodes[seed % 4], nodes[seed // 4 % 4]
            differences += self.compare(seed, [redis, redis, first, second])
        self.assertEqual(len(differences), 0, "\n\n".join(differences[:5]))

    def compare(self, seed: int, addresses: list[Address]) -> list[str]:
        """Run a history with two clients of each kind; return where it differs."""
        rng, told = Random(seed), [f"KVS_ORACLE_SEED={seed}"]
        with ExitStack() as stack:
            lines = [stack.enter_context(closing(Line(one))) for one in addresses]
            for client, words in history(rng):
                name = words[0].upper()
                if lines[client].queued is not None and name in _NOT_IN_MULTI:
                    continue
                if name in {b"DBSIZE", b"RANDOMKEY"}:
                    # Redis counts an expired key until it is used.
                    for line in lines[client::2]:
                        line.ask([b"EXISTS", *ALL_KEYS.encode().split(b"|")])
                inline = rng.random() < 0.1
                expected, found = (
                    line.ask(words, inline=inline) for line in lines[client::2]
                )
                told.append(f"client {client}: {words} {found}")
                if found != expected:
                    return ["\n".join([*told, f"but Redis says {expected}"])]
        return []
