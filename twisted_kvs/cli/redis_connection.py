"""
A blocking connection to a Redis, to read from it: RESP2, with pipelining.

redis-py would be a dependency of every node, and holds replies of any size in memory.

Invariant: no message shows the password.
"""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from io import BufferedReader
from typing import NamedTuple, TypeAlias
from urllib.parse import unquote_to_bytes, urlsplit

from twisted_kvs.client.pool import reason
from twisted_kvs.core.errors import BadRequest, TooLarge, Unanswered

SILENT_S = 5.0
"""Redis itself calls a script busy after this time."""
REPLY_BYTES_MAX = 32 * 2**20
"""A larger reply is read, but not kept."""
_ITEM_BYTES = 50
"""About what an item of a reply takes in memory, beside its content."""
_LINE_BYTES_MAX = _PIECE_BYTES = 2**16
_DEPTH_MAX = 2
_FORM = "expected redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], or rediss://"


class Refusal(NamedTuple):
    """An error reply."""

    message: str


Reply: TypeAlias = "bytes | int | list[Reply] | Refusal | TooLarge | None"
Words: TypeAlias = Sequence[bytes]


class RedisUrl(NamedTuple):
    """Where a Redis is, and how to log in."""

    host: str
    port: int
    tls: bool
    credentials: Words
    """The arguments of ``AUTH``, if any."""
    database: int | None

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


def parse_url(text: str) -> RedisUrl:
    """
    Read a URL as ``redis-cli -u`` does; ``REDISCLI_AUTH`` may have the password.

    :raises BadRequest: if it is invalid.
    """
    try:
        url = urlsplit(text)
        host, port = url.hostname or "", url.port or 6379
        host.encode("idna")
    except ValueError:
        host = ""
    path = host and re.fullmatch("/?|/([0-9]{1,9})", url.path)
    if not path or url.query or url.fragment or not re.match("rediss?$", url.scheme):
        raise BadRequest(
            f"the URL is invalid, {_FORM}; in a password, write / ? # % as %2F %3F %23 "
            "%25"
        )
    user, password = (
        unquote_to_bytes(os.fsencode(part or ""))
        for part in (url.username, url.password)
    )
    password = password or os.environb.get(b"REDISCLI_AUTH", b"")
    credentials = [word for word in (user, password) if word]
    database = int(path[1]) if path[1] else None
    return RedisUrl(host, port, url.scheme == "rediss", credentials, database)


def encode_command(words: Words) -> bytes:
    """Return a command as it is sent."""
    parts = [b"$%d\r\n%b\r\n" % (len(word), word) for word in words]
    return b"*%d\r\n%b" % (len(words), b"".join(parts))


class RedisLink:
    """All methods raise ``Unanswered`` if the server fails, or is no Redis."""

    def __init__(self, url: RedisUrl, *, ca: str | None) -> None:
        """:param ca: a file with certificates to trust; None: those of the system."""
        self.url = url
        self._answered = False
        self._room = 0
        """How many more bytes of the reply that is being read are kept."""
        with self._failing():
            self._socket = socket.create_connection((url.host, url.port), SILENT_S)
            if url.tls:
                from twisted_kvs.client.tls import trust

                with self._socket as plain:
                    context = trust(ca)
                    self._socket = context.wrap_socket(plain, server_hostname=url.host)
        self._replies = BufferedReader(self._socket.makefile("rb", 0), _PIECE_BYTES)

    def close(self) -> None:
        self._replies.close()
        self._socket.close()

    def ask(self, commands: Sequence[Words]) -> list[Reply]:
        """
        Send commands at once, and return their replies, which must be short.

        :raises BadRequest: if the server refuses one.
        """
        self._send(commands)
        return [self._accepted(words) for words in commands]

    def ask_together(self, commands: Sequence[Words]) -> Iterator[Reply]:
        """
        Run commands as a transaction, and yield each reply when it has arrived.

        :raises BadRequest: if the server refuses to run one.
        """
        queued = [[b"MULTI"], *commands]
        self._send([*queued, [b"EXEC"]])
        for words in queued:
            self._accepted(words)
        with self._failing():
            head = self._line()
        if head != b"*%d" % len(commands):
            raise self._refused(b"EXEC", head[1:].decode(errors="replace"))
        for _ in commands:
            yield self._reply()

    def _send(self, commands: Iterable[Words]) -> None:
        with self._failing():
            self._socket.sendall(b"".join(map(encode_command, commands)))

    def _accepted(self, words: Words) -> Reply:
        reply = self._reply()
        if isinstance(reply, Refusal):
            raise self._refused(words[0], reply.message)
        return reply

    def _refused(self, command: bytes, message: str) -> BadRequest:
        # An error about an unknown command repeats its arguments.
        message = message.partition(", with args")[0]
        if message.startswith("NOAUTH"):
            message = "it needs a password, in the URL or in REDISCLI_AUTH"
        return BadRequest(f"Redis at {self.url} refuses {command.decode()}: {message}")

    def _reply(self) -> Reply:
        self._room = REPLY_BYTES_MAX
        with self._failing():
            reply = self._read(0)
        self._answered = True
        if self._room < 0:
            return TooLarge(f"the value has more than {REPLY_BYTES_MAX} bytes")
        return reply

    def _read(self, depth: int) -> Reply:
        line = self._line()
        kind, rest = line[:1], line[1:]
        if kind == b"+":
            return rest
        if kind == b"-":
            return Refusal(rest.decode(errors="replace"))
        number = int(rest)
        if kind == b":":
            return number
        if number < 0:
            return None
        self._room -= _ITEM_BYTES
        if kind == b"$":
            return self._content(number)
        if depth == _DEPTH_MAX:
            raise ValueError
        items = (self._read(depth + 1) for _ in range(number))
        return [item for item in items if self._room >= 0]

    def _line(self) -> bytes:
        # At once: another kind of server may never end its line.
        if self._replies.peek(1)[:1] not in b"+-:$*":
            raise ValueError
        line = self._replies.readline(_LINE_BYTES_MAX)
        if not line.endswith(b"\r\n"):
            raise ValueError if line.endswith(b"\n") else EOFError
        return line[:-2]

    def _content(self, size: int) -> bytes:
        self._room -= size
        while self._room < 0 and size > _PIECE_BYTES:
            size -= len(self._exactly(_PIECE_BYTES))
        return self._exactly(size + 2)[:-2]

    def _exactly(self, size: int) -> bytes:
        content = self._replies.read(size)
        if len(content) < size:
            raise EOFError
        return content

    @contextmanager
    def _failing(self) -> Iterator[None]:
        try:
            yield
        except TimeoutError:
            raise self._failed(f"has not answered for {SILENT_S:g} s") from None
        except (EOFError, ConnectionResetError, BrokenPipeError):
            raise self._failed("has closed the connection") from None
        except OSError as error:
            raise Unanswered(f"Redis at {self.url}: {reason(error)}") from None
        except ValueError:
            raise Unanswered(f"{self.url} answers, but is no Redis") from None

    def _failed(self, what: str) -> Unanswered:
        other = "redis" if self.url.tls else "rediss"
        hint = "" if self._answered else f"; is it a Redis, or does it need {other}://?"
        return Unanswered(f"Redis at {self.url} {what}{hint}")
