"""
Small blocking clients for HTTP and the Redis port, to prepare and observe a load.

They take prepared bytes, so that the time of a request is that of the server.
"""

from __future__ import annotations

import json
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import Any, NamedTuple
from urllib.parse import quote

RECV_BYTES = 2**18
ASK_S = 5.0
REPLY_S = 30.0
FORM = "application/x-www-form-urlencoded"
JSON = "application/json"

Command = Sequence[object]
"""The words of a Redis command; each is sent as its text, which must be ASCII."""


class Address(NamedTuple):
    """Where something listens; always on loopback."""

    host: str
    port: int

    @property
    def name(self) -> str:
        """As ``ip:port``."""
        return f"{self.host}:{self.port}"


Connect = Callable[[Address, float], socket.socket]
"""Opens a connection, whose calls have a timeout of so many seconds."""


class Answer(NamedTuple):
    """One whole answer."""

    status: int
    head: bytes
    body: bytes


class BrokenAnswer(Exception):
    """What came is no answer, or the connection ended within one."""


def secure(connection: socket.socket) -> socket.socket:
    """Begin TLS; any certificate will do."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context.wrap_socket(connection)


def get_request(path: str, payload: str = "") -> bytes:
    """Write a GET; a payload goes into a form body, as clients of the API send it."""
    body = f"causal_payload={payload}".encode() if payload else b""
    return http_request("GET", path, body)


def put_request(path: str, value: str, payload: str = "") -> bytes:
    """Write a PUT with a form body."""
    form = f"val={quote(value)}&causal_payload={payload}"
    return http_request("PUT", path, form.encode())


def batch_request(values: Iterable[tuple[str, str]]) -> bytes:
    """Write a batch that puts values, each with its key before it."""
    writes = [{"key": key, "value": value} for key, value in values]
    body = json.dumps({"writes": writes}).encode()
    return http_request("POST", "/v1/batch", body, JSON)


def key_path(key: str) -> str:
    """Tell the path of a key."""
    return "/kv-store/" + quote(key)


def with_header(request: bytes, header: str) -> bytes:
    """Add a header to a request."""
    return request.replace(b"\r\n", f"\r\n{header}\r\n".encode(), 1)


def http_request(method: str, path: str, body: bytes, kind: str = FORM) -> bytes:
    """Write any request."""
    head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n"
    if body:
        head += f"Content-Type: {kind}\r\nContent-Length: {len(body)}\r\n"
    return head.encode() + b"\r\n" + body


class AnswerReader:
    """Puts one answer after the other together."""

    def __init__(self) -> None:
        self._buffer = b""

    def feed(self, piece: bytes) -> Answer | None:
        """
        Take what came.

        :returns: the answer, when it is whole.
        :raises BrokenAnswer: if more than one answer came, or none that is HTTP.
        """
        buffer = self._buffer = self._buffer + piece if self._buffer else piece
        head, found, body = buffer.partition(b"\r\n\r\n")
        if not found:
            return None
        lower = head.lower()
        at = lower.find(b"content-length:")
        if at >= 0:
            length = int(lower[at + 15 :].split(b"\r\n", 1)[0])
            if len(body) < length:
                return None
        elif b"transfer-encoding: chunked" in lower:
            # Good enough for texts that hold no such line themselves.
            if not body.endswith(b"0\r\n\r\n"):
                return None
            length = len(body)
        else:
            raise BrokenAnswer(f"an answer without a length: {head!r:.200}")
        if len(body) > length or not head.startswith(b"HTTP/1.1 "):
            raise BrokenAnswer(f"not one answer: {buffer!r:.200}")
        self._buffer = b""
        return Answer(int(head[9:12]), head, body)


@dataclass(slots=True)
class Client:
    """A blocking client on one connection, for what is asked now and then."""

    address: Address
    secured: bool = False
    """Whether to use TLS."""
    _socket: socket.socket | None = None

    def __enter__(self) -> Client:
        """Connect with the first request."""
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection; the next request makes another."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def ask(self, request: bytes, *, within_s: float = ASK_S) -> Answer:
        """
        Send a request and wait for its answer.

        :raises OSError: if there is no connection or no answer within the time.
        :raises BrokenAnswer: if the answer is none.
        """
        try:
            return self._ask(request, within_s)
        except BaseException:
            self.close()
            raise

    def succeed(self, request: bytes) -> Answer:
        """Like ``ask``, but raise ``BrokenAnswer`` unless the status is 2xx."""
        answer = self.ask(request)
        if answer.status // 100 != 2:
            raise BrokenAnswer(f"status {answer.status}: {answer.body!r:.200}")
        return answer

    def _ask(self, request: bytes, within_s: float) -> Answer:
        deadline = time.monotonic() + within_s
        if self._socket is None:
            self._socket = socket.create_connection(self.address, within_s)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self.secured:
                self._socket = secure(self._socket)
        self._socket.settimeout(within_s)
        self._socket.sendall(request)
        reader = AnswerReader()
        while True:
            piece = self._socket.recv(RECV_BYTES)
            if not piece:
                raise BrokenAnswer("the connection ended")
            answer = reader.feed(piece)
            if answer is not None:
                return answer
            left_s = deadline - time.monotonic()
            if left_s <= 0:
                raise TimeoutError(f"no whole answer within {within_s:g} s")
            self._socket.settimeout(left_s)


def pipeline(commands: Iterable[str]) -> bytes:
    """Write Redis commands, whose words are separated by spaces."""
    return encode(map(str.split, commands))


def encode(commands: Iterable[Command]) -> bytes:
    """Write Redis commands."""
    lines = []
    for command in commands:
        words = list(map(str, command))
        lines += [f"*{len(words)}", *(f"${len(word)}\r\n{word}" for word in words)]
    return "\r\n".join([*lines, ""]).encode()


class RedisLine:
    """A blocking connection to a Redis port, which reads lines or whole replies."""

    def __init__(
        self,
        address: Address | None,
        reply_s: float = REPLY_S,
        *,
        secured: bool = False,
        connect: Connect = socket.create_connection,
    ) -> None:
        """Connect, with TLS if ``secured``; a reply may take ``reply_s``."""
        assert address is not None, "the server has a Redis port"
        self._socket = connect(address, reply_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if secured:
            self._socket = secure(self._socket)
        self._replies = self._socket.makefile("rb")

    def close(self) -> None:
        self._replies.close()
        self._socket.close()

    def send(self, commands: bytes) -> None:
        self._socket.sendall(commands)

    def read(self, count: int) -> list[bytes]:
        """Wait for so many lines; that of an error begins with a minus sign."""
        lines = [self._replies.readline().strip() for _ in range(count)]
        if not all(lines):
            raise BrokenAnswer("the connection ended")
        return lines

    def read_reply(self) -> Any:
        """
        Wait for one reply: bytes, a number, None, or a list of replies.

        :raises BrokenAnswer: if it is an error, or contains one.
        """
        line = self._replies.readline()
        kind, rest = line[:1], line[1:-2]
        if kind in (b"$", b"*") and rest == b"-1":
            return None
        match kind:
            case b"$":
                return self._replies.read(int(rest) + 2)[:-2]
            case b"*":
                return [self.read_reply() for _ in range(int(rest))]
            case b":":
                return int(rest)
            case b"+":
                return rest
        raise BrokenAnswer(f"{line!r:.200}" if line else "the connection ended")

    def call(self, *words: object) -> Any:
        """Send one command, and return its reply as ``read_reply`` does."""
        self.send(encode([words]))
        return self.read_reply()

    def succeed(self, commands: bytes, count: int) -> list[bytes]:
        """Send and read; raise ``BrokenAnswer`` if a reply is an error."""
        self.send(commands)
        lines = self.read(count)
        if errors := [line for line in lines if line.startswith(b"-")]:
            raise BrokenAnswer(f"{len(errors)} errors, first {errors[0]!r:.200}")
        return lines
