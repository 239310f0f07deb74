"""Random pipelines of transactions whose replies are the same bytes at every server."""

from __future__ import annotations

import socket
import time
from random import Random

from .redis_commands import Words
from .redis_servers import REPLY_S, Address

_USUAL = (
    "INCR #",
    "INCRBY # x",
    "SET # 7",
    "SET # text NX",
    "GET #",
    "MGET # #",
    "DEL #",
    "EXPIRE # 9999",
    "APPEND # 1",
    "RENAME # #",
    "HINCRBY # f 2",
    "HGET # f",
    "RPUSH # x y",
    "LPOP #",
    "LRANGE # 0 -1",
    "ZADD # 1.5 m",
    "ZPOPMIN #",
    "EVAL return(redis.pcall('del',KEYS[1])) 1 #",
    "PUBLISH news #",
)
_RARE = (
    "PING",
    "SELECT 0",
    "SELECT 1",
    "DBSIZE",
    "KEYS a",
    "FLUSHDB",
    "UNWATCH",
    "GET",
    "MULTI",
    "EXEC",
    "DISCARD",
)


def pipeline_of(rng: Random) -> list[Words]:
    """Return transactions and other commands, which end with QUIT."""

    def draw(most: int) -> list[str]:
        count = rng.randint(0, most)
        return [
            rng.choice(_RARE if rng.random() < 0.04 else _USUAL) for _ in range(count)
        ]

    texts = ["FLUSHALL"]
    for _ in range(40):
        if rng.random() < 0.1:
            texts += ["WATCH w", rng.choice(["INCR w", "GET w"])]
        texts += ["MULTI", *draw(4), "EXEC", *draw(rng.choice([0, 0, 3]))]
    return [
        [(rng.choice("abcdef") if word == "#" else word).encode() for word in words]
        for words in map(str.split, [*texts, "QUIT"])
    ]


def exchange(address: Address, pieces: list[bytes]) -> bytes:
    """Send each piece by itself, and return all that the server sends."""
    with socket.create_connection(address, REPLY_S) as line:
        line.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for piece in pieces:
            line.sendall(piece)
            time.sleep(0.001)
        with line.makefile("rb") as replies:
            return replies.read()
