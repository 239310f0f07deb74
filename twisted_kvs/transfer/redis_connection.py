"""
A small blocking Redis client for imports and exports: RESP2, with pipelining.

redis-py would be a dependency of every node, and holds replies of any size in memory.

Invariant: no message shows the password.
"""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from io import BufferedReader
from typing import TYPE_CHECKING, Any, NamedTuple, TypeAlias
from urllib.parse import unquote_to_bytes, urlsplit

from twisted_kvs.client.connections.pool import OTHER_NAME, UNTRUSTED, reason
from twisted_kvs.core.errors import BadRequest, TooLarge, Unanswered

if TYPE_CHECKING:
    from ssl import SSLContext

SILENT_S = 5.0
"""The socket timeout: the time after which Redis reports a running script as busy."""
REPLY_BYTES_MAX = 32 * 2**20
"""Limit for one reply; a larger reply is read and discarded."""
_ITEM_BYTES = 50
"""The estimated overhead of one item of a reply; counts towards ``REPLY_BYTES_MAX``."""
_LINE_BYTES_MAX = _PIECE_BYTES = 2**16
_DEPTH_MAX = 5
"""Limit for the nesting of a Redis reply; ``FUNCTION LIST`` needs this depth."""
_FORM = "expected redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], or rediss://"
_SCHEME = re.compile("(?:redis|valkey)(s?)")
_URL = re.compile(rf"\s*{_SCHEME.pattern}:/", re.IGNORECASE)
_TLS_ADVICE = {
    UNTRUSTED: "name its CA with --redis-ca",
    OTHER_NAME: "use a name in its certificate, or --redis-ca with --redis-any-name",
    "alert": "it needs a client certificate that it trusts: --redis-cert, --redis-key",
}
"""Advice for TLS errors, by a part of the error's message."""


class Refusal(NamedTuple):
    """An error reply."""

    message: str


Reply: TypeAlias = "bytes | int | list[Reply] | Refusal | TooLarge | None"
Words: TypeAlias = Sequence[bytes]
Ask: TypeAlias = Callable[[Sequence[Words]], Iterator[Any]]
"""Pipelines commands, and yields their replies."""


class RedisUrl(NamedTuple):
    """A parsed ``redis://`` URL: address, TLS, credentials and database."""

    host: str
    port: int
    """0 if ``host`` is the path of a Unix socket."""
    tls: bool
    credentials: Words
    """The arguments of ``AUTH``, if any."""
    database: int | None

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}" if self.port else host


def looks_like_url(text: str) -> bool:
    """Return whether a text begins like the URL of a Redis, also with one slash."""
    return bool(_URL.match(text))


def parse_url(text: str) -> RedisUrl:
    """
    Read a URL as ``valkey-cli -u`` does; ``REDISCLI_AUTH`` may have the password.

    :raises BadRequest: if it is invalid.
    """
    try:
        url = urlsplit(text)
        host, port = url.hostname or "", url.port or 6379
        host.encode("idna")
    except ValueError:
        host = ""
    path = host and re.fullmatch("/?|/([0-9]{1,9})", url.path)
    if path and url.query:
        # Do not quote the query, which may be a part of the password.
        raise BadRequest(
            "the URL has a query, which is not read; for TLS, see the options of: kvs "
            "import --help; in a password, write ? as %3F"
        )
    if not path or url.fragment or not (scheme := _SCHEME.fullmatch(url.scheme)):
        raise BadRequest(
            f"the URL is invalid, {_FORM}; in a password, write / ? # % as %2F %3F %23 "
            "%25"
        )
    user, password = (
        unquote_to_bytes(os.fsencode(part or ""))
        for part in (url.username, url.password)
    )
    password = password or os.environb.get(b"REDISCLI_AUTH", b"")
    credentials = tuple(filter(None, (user, password)))
    database = int(path[1]) if path[1] else None
    return RedisUrl(host, port, bool(scheme[1]), credentials, database)


class RedisTls(NamedTuple):
    """The TLS options of ``kvs import`` for a ``rediss://`` source."""

    ca: str | None = None
    """A file with certificates to trust; None: the system's certificates."""
    cert: str | None = None
    key: str | None = None
    """The file with the client certificate's key; None if it is in ``cert``."""
    any_name: bool = False
    """Whether the server's certificate need not name its host."""

    def context(self) -> SSLContext:
        """
        Return the SSL context for the connection to the source Redis.

        :raises BadRequest: if a certificate or key file cannot be used.
        """
        from twisted_kvs.client.connections.tls import tls_context
        from twisted_kvs.pem import for_openssl

        try:
            context = tls_context(self.ca, shared=False)
        except OSError as error:
            raise BadRequest(f"--redis-ca: {error}") from None
        context.check_hostname = not self.any_name
        try:
            if self.cert:
                with (
                    for_openssl(self.cert) as chain,
                    for_openssl(self.key or self.cert) as key,
                ):
                    # Pass an empty password, or OpenSSL would ask on the terminal.
                    context.load_cert_chain(chain, key, password="")
        except OSError:
            raise BadRequest(
                "--redis-cert and --redis-key: expected a certificate and its key, as "
                "PEM and not encrypted"
            ) from None
        return context


def encode_command(words: Words) -> bytes:
    """Encode a Redis command as a RESP array of bulk strings."""
    parts = [b"$%d\r\n%b\r\n" % (len(word), word) for word in words]
    return b"*%d\r\n%b" % (len(words), b"".join(parts))


def as_dict(words: Any) -> dict[bytes, Any]:
    """Return the fields of a reply in which names and values alternate."""
    return dict(zip(words[::2], words[1::2], strict=True))


def _connect(url: RedisUrl) -> socket.socket:
    if url.port:
        return socket.create_connection((url.host, url.port), SILENT_S)
    local = socket.socket(socket.AF_UNIX)
    try:
        local.settimeout(SILENT_S)
        local.connect(url.host)
    except OSError:
        local.close()
        raise
    return local


class RedisSocket:
    """
    A blocking connection to a Redis server.

    Its methods raise ``Unanswered`` if the server fails, or is no Redis.
    """

    def __init__(self, url: RedisUrl, tls: RedisTls) -> None:
        """Connect to the Redis server; ``tls`` matters only for ``rediss://``."""
        context = tls.context() if url.tls else None
        self.url = url
        self.received = 0
        """About how much memory all replies so far have taken, in bytes."""
        self._has_reply = False
        self._bytes_left = 0
        """How many more bytes of the current reply are kept; the rest is discarded."""
        with self._translating_errors():
            self._socket = _connect(url)
            if context:
                with self._socket as plain:
                    self._socket = context.wrap_socket(plain, server_hostname=url.host)
        self._replies = BufferedReader(self._socket.makefile("rb", 0), _PIECE_BYTES)

    def close(self) -> None:
        self._replies.close()
        self._socket.close()

    def ask(self, *words: bytes) -> Reply:
        """
        Send a command, and return its reply, which must be short.

        :raises BadRequest: if the server refuses it.
        """
        [reply] = self.pipeline([words])
        if isinstance(reply, Refusal):
            raise self.refused(words[0], reply)
        return reply

    def pipeline(self, commands: Sequence[Words]) -> Iterator[Reply]:
        """Send commands at once, and yield each reply when it has arrived."""
        self.send(commands)
        for _ in commands:
            yield self.receive()

    def send(self, commands: Iterable[Words]) -> None:
        """Send commands, without reading their replies."""
        with self._translating_errors():
            self._socket.sendall(b"".join(map(encode_command, commands)))

    def refused(self, command: bytes, refusal: Refusal) -> BadRequest:
        """Return the error for a command that the server has refused."""
        # Cut off the arguments, which an error about an unknown command repeats.
        message = refusal.message.partition(", with args")[0]
        if message.startswith("NOAUTH"):
            message = "it needs a password, in the URL or in REDISCLI_AUTH"
        return BadRequest(f"Redis at {self.url} refuses {command.decode()}: {message}")

    def receive(self) -> Reply:
        """Return the next reply, or message of a subscription."""
        self._bytes_left = REPLY_BYTES_MAX
        with self._translating_errors():
            reply = self._read(0)
        self._has_reply = True
        self.received += REPLY_BYTES_MAX - self._bytes_left
        if self._bytes_left < 0:
            return TooLarge(f"the value has more than {REPLY_BYTES_MAX} bytes")
        return reply

    def _read(self, depth: int) -> Reply:
        line = self._line()
        kind, text = line[:1], line[1:]
        if kind == b"+":
            return text
        if kind == b"-":
            return Refusal(text.decode(errors="replace"))
        number = int(text)
        if kind == b":":
            return number
        if number < 0:
            return None
        self._bytes_left -= _ITEM_BYTES
        if kind == b"$":
            return self._content(number)
        if depth == _DEPTH_MAX:
            raise ValueError
        items = (self._read(depth + 1) for _ in range(number))
        return [item for item in items if self._bytes_left >= 0]

    def _line(self) -> bytes:
        # Check the first byte at once: another kind of server may never end its line.
        if self._replies.peek(1)[:1] not in b"+-:$*":
            raise ValueError
        line = self._replies.readline(_LINE_BYTES_MAX)
        if not line.endswith(b"\r\n"):
            raise ValueError if line.endswith(b"\n") else EOFError
        return line[:-2]

    def _content(self, size: int) -> bytes:
        self._bytes_left -= size
        while self._bytes_left < 0 and size > _PIECE_BYTES:
            size -= len(self._exactly(_PIECE_BYTES))
        return self._exactly(size + 2)[:-2]

    def _exactly(self, size: int) -> bytes:
        content = self._replies.read(size)
        if len(content) < size:
            raise EOFError
        return content

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        try:
            yield
        except TimeoutError:
            raise self._error(f"has not answered for {SILENT_S:g} s") from None
        except (EOFError, ConnectionResetError, BrokenPipeError):
            raise self._error("has closed the connection") from None
        except OSError as error:
            why = reason(error)
            if "EOF" in why:
                raise self._error("has closed the connection") from None
            advice = "".join(f"; {y}" for x, y in _TLS_ADVICE.items() if x in why)
            raise Unanswered(f"Redis at {self.url}: {why}{advice}") from None
        except ValueError:
            raise Unanswered(f"{self.url} answers, but is no Redis") from None

    def _error(self, event: str) -> Unanswered:
        other = "a client certificate, or redis://" if self.url.tls else "rediss://"
        hint = "" if self._has_reply else f"; is it a Redis, or does it need {other}?"
        return Unanswered(f"Redis at {self.url} {event}{hint}")
