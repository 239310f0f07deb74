"""Scripts at real nodes get the same bytes as from Redis, and block no client."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path
from random import Random

from tests.process.harness import free_names
from tests.process.redis_servers import REPLY_S, SEED, RedisServersCase
from twisted_kvs.simulation.world.redis_client import encode_command

_END = b"the end of the replies"
_OF_NUMBERS = """
local a, b = {a!r}, {b!r}
local function all(...) return (('%.17g '):rep(select('#', ...))):format(...) end
local packed = struct.pack('>fd<fdi3l', a, a, b, b, a % 2^40, b % 2^40 - 2^39)
return {{
  cmsgpack.pack(a, b), all(cmsgpack.unpack(cmsgpack.pack(a, b))), cjson.encode(a),
  packed, all(struct.unpack('>fd<fdi3l', packed)),
  (function(a, b) return all(
    bit.band(a, b), bit.bor(a, b), bit.bxor(a, b), bit.bnot(a), bit.bswap(a),
    bit.lshift(a, b), bit.rshift(a, b), bit.arshift(a, b), bit.rol(a, b), bit.ror(a, b)
  ) end)(a % 2^40 - 2^39, b % 2^40)
}}
"""


def _listed() -> list[str]:
    text = Path(__file__).with_name("redis_scripts.txt").read_text()
    lines = text.replace("\n ", "\r").split("\n")
    return [one.replace("\r", "\n") for one in lines if one and one[:2] != "# "]


def _drawn(rng: Random) -> Iterator[str]:
    def number() -> float:
        near = 2.0 ** rng.choice([rng.randrange(66), rng.randrange(-160, 160)])
        return rng.choice([-1, 1]) * (
            near + rng.choice([-1, 0, 1, near * rng.random()])
        )

    for _ in range(60):
        yield _OF_NUMBERS.format(a=number(), b=number())


def _ask(line: socket.socket, *commands: tuple[str | bytes, ...]) -> bytes:
    """Return the replies to some commands, as they are sent."""
    line.sendall(b"".join(encode_command(*one) for one in (*commands, ("ECHO", _END))))
    replies = b""
    while not replies.endswith(_END + b"\r\n"):
        piece = line.recv(2**16)
        assert piece, "the connection was closed"
        replies += piece
    return replies


class ScriptOracleCase(RedisServersCase):
    """A Redis, and three replicas with a proxy, which has the client."""

    def test_same_replies(self) -> None:
        """Results, errors and what is written are the same, in RESP2 and RESP3."""
        of_redis, *names = free_names(5)
        places = self.start_redis(of_redis), self.start_nodes(names)[-1]
        lines = [socket.create_connection(at, REPLY_S) for at in places]
        for line in lines:
            self.addCleanup(line.close)
        differences = []
        for protocol, more in ("2", _drawn(Random(SEED))), ("3", ()):
            for line in lines:
                _ask(line, ("HELLO", protocol))
            for script in (*_listed(), *more):
                commands = [
                    ("DEL", "b", "c"),
                    ("SET", "a", "text"),
                    ("EVAL", script, "2", "a", "b", "1", "x"),
                    ("EXISTS", "a", "b", "b"),
                ]
                theirs, ours = [_ask(line, *commands) for line in lines]
                if ours != theirs:
                    differences.append(f"{script}\n  {theirs!r}\n  {ours!r}")
        self.assertFalse(differences, "\n".join(differences))


class HeavyScriptCase(RedisServersCase):
    """One node with two clients."""

    def setUp(self) -> None:
        super().setUp()
        [at] = self.start_nodes(free_names(1), KVS_SCRIPT_CPU_S="0.25")
        self.line, self.other = [socket.create_connection(at, REPLY_S) for _ in "ab"]
        self.addCleanup(self.line.close)
        self.addCleanup(self.other.close)

    def test_others_go_on(self) -> None:
        """A pipeline of endless scripts does not keep another client waiting."""
        endless = "EVAL", "while true do end", "0"
        self.line.sendall(encode_command(*endless) * 12 + encode_command("SET", "k", 1))
        self.assertIn(b"250 ms of CPU time", self.line.recv(2**16))
        self.assertIn(b"$-1", _ask(self.other, ("GET", "k")))
        self.assertIn(b"+OK", _ask(self.line))

    def test_many_keys(self) -> None:
        """A script can list some keys of many, or all."""
        for part in range(11):
            words = [f"many:{part}:{n // 2}" for n in range(1000)]
            _ask(self.line, ("MSET", *words))
        count = "EVAL", "return #redis.call('keys', ARGV[1])", "0"
        self.assertIn(b":5500\r\n", _ask(self.line, (*count, "*")))
        self.assertIn(b":500\r\n", _ask(self.line, (*count, "many:3:*")))
