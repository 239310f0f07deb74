"""Compares the replies of a node with those of a real Redis."""

from __future__ import annotations

import re
import socket
from collections.abc import Sequence
from typing import Any

from twisted_kvs.simulation.world.redis_client import encode_command

from .harness import TWISTD, free_names
from .redis_commands import APART_S, FAR_S, Words
from .redis_servers import REPLY_S, Address, RedisServersCase

_PER_SECOND = {b"TTL": 1, b"PTTL": 1000, b"EXPIRETIME": 1, b"PEXPIRETIME": 1000}
OK = "+", b"OK"
ALL_LONG = """
from twisted_kvs.runtime import slices
from twisted_kvs.commands import meter
from twisted_kvs.requests.write import long_writes
meter.SHORT_US_MAX, slices.SLICE_S, slices.LOOK_US, long_writes.APPLIED_MAX = 1, 0, 1, 2
"""
"""Before the code that starts a node, it makes each step long, and stages most."""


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

    def ask(self, pipeline: list[Words], *, inline: bool = False) -> list[Any]:
        """Send commands at once; return what is comparable of their replies."""
        sent = [_typed(one) if inline else encode_command(*one) for one in pipeline]
        self._socket.sendall(b"".join(sent))
        return [self._reply_to(words) for words in pipeline]

    def _reply_to(self, words: Words) -> Any:
        reply = self.read()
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

    def read(self) -> tuple[str, Any]:
        """Return the next reply or message."""
        line = self._file.readline()
        if not line:
            raise ConnectionError("the connection was closed")
        mark, text = chr(line[0]), line[1:-2]
        if mark in "+-_," or (mark != ":" and text == b"-1"):
            return mark, text
        if mark == ":":
            return mark, int(text)
        if mark in "$=":
            return mark, self._file.read(int(text) + 2)[:-2]
        return mark, [self.read() for _ in range(int(text) * (1 + (mark == "%")))]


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
        # Redis 7.0 and 7.2 word this error differently.
        content = re.sub(rb"(?<=Unbalanced) .*", b"", content)
        # Redis repeats the name of the command as the client has spelled it.
        content = re.sub(rb"(?<=can be specified) .*", b"", content)
        # Without the name of a subcommand.
        return mark, re.sub(rb"\|[a-z]+'", b"'", content).decode(errors="replace")
    if mark == "+":
        return reply
    if name[:1] == b"H" and name[1:] in _PER_SECOND:
        return mark, [_comparable([name[1:]], one) for one in content]
    if name in _PER_SECOND and content > 0:
        seconds = content // _PER_SECOND[name]
        if seconds >= FAR_S:
            return mark, "far"
        # The times of EXAT and PXAT are the same in each run.
        is_fixed = not name.endswith(b"TTL") and seconds >= 4 * 10**9
        return mark, content if is_fixed else About(seconds)
    match name:
        case b"TIME" | b"ROLE" | b"INFO" | b"WAIT":
            return mark
        case b"COMMAND" if words[1].upper() == b"COUNT":
            return mark
        case b"CLIENT" if words[1].upper() != b"GETNAME":
            return mark
        case b"RANDOMKEY":
            return mark, content in {b"-1", b""}
        case b"HELLO":
            # Without the version of the server, and the number of the client.
            return mark, content[:3], content[4:7], content[8:]
    return _unordered(name, words, reply)


def _unordered(name: bytes, words: Words, reply: tuple[str, Any]) -> Any:
    """Leave out the order where Redis defines none, and which members were drawn."""
    mark, content = reply
    match name:
        case b"KEYS" | b"HKEYS" | b"HVALS" | b"SMEMBERS":
            return mark, sorted(content)
        case b"SUNION" | b"SINTER" | b"SDIFF":
            return mark, sorted(content)
        case b"HGETALL":
            return mark, sorted(zip(content[::2], content[1::2], strict=True))
        case b"SCAN" | b"SSCAN":
            return mark, content[0], sorted(content[1][1])
        case b"HSCAN" | b"ZSCAN" if words[-1].upper().startswith(b"NO"):
            return _unordered(b"SSCAN", words, reply)
        case b"HSCAN" | b"ZSCAN":
            return mark, content[0], _unordered(b"HGETALL", words, content[1])
        case b"SPOP" | b"SRANDMEMBER" | b"HRANDFIELD" | b"ZRANDMEMBER":
            if len(words) == 2:
                return mark, content == b"-1"
            if int(words[2]) < 100:
                names = content[:: 2 if words[3:] else 1]
                distinct = int(words[2]) < 0 or len(set(map(str, names))) == len(names)
                return mark, [one[0] for one in content], distinct
            return mark, sorted(content)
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


class OracleCase(RedisServersCase):
    """Compares a node with a real server."""

    def beside(
        self, program: str = "redis-server", command: Sequence[str] = TWISTD
    ) -> list[Line]:
        """Return connections to a real server, and to a node."""
        name, spare = free_names(2)
        real = self.start_redis(spare, program=program)
        lines = list(map(Line, [real, *self.start_nodes([name], command)]))
        for line in lines:
            self.addCleanup(line.close)
        return lines
