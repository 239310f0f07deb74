"""
Clients of the service ``kvs-client``; this program runs in a pod until that is deleted.

Each client writes a new key and reads it back, again and again.  It prints
``wrote KEY`` or ``failed KEY: why``.  No client repeats a request after an error or a
timeout, so every failure shows.  Arguments: the kinds of clients.
"""

from __future__ import annotations

import itertools
import json
import os
import socket
import ssl
import sys
import time
from collections.abc import Callable
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from threading import Thread

HOST = "kvs-client"
TIMEOUT_S = 10.0
PAUSE_S = 0.1


def tls_context() -> ssl.SSLContext | None:
    """Check certificates as strictly as Python 3.13 does; None: plain text."""
    if "KVS_CA" not in os.environ:
        return None
    context = ssl.create_default_context(cafile=os.environ["KVS_CA"])
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    return context


class HttpLoad:
    """Writes and reads over HTTP, with the causal payload."""

    def __init__(self, *, keeps: bool) -> None:
        """:param keeps: whether a connection is used until the node ends it."""
        self._keeps = keeps
        self._connection = HTTPConnection(HOST, 8080, timeout=TIMEOUT_S)
        if context := tls_context():
            self._connection = HTTPSConnection(
                HOST, 8080, timeout=TIMEOUT_S, context=context
            )

    def __call__(self, key: str) -> None:
        """Write a key and read it."""
        payload = self._ask("PUT", key, val=key)["causal_payload"]
        read = self._ask("GET", key, causal_payload=payload)
        assert read["value"] == key, read

    def _ask(self, method: str, key: str, **fields: str) -> dict[str, str]:
        headers = {
            "Authorization": f"Bearer {os.environ['KVS_TOKEN']}",
            "Content-Type": "application/json",
        }
        try:
            body = json.dumps(fields)
            self._connection.request(method, f"/kv-store/{key}", body, headers)
            response = self._connection.getresponse()
            text = response.read()
        except (OSError, HTTPException):
            self._connection.close()
            raise
        if not self._keeps:
            self._connection.close()
        # A 404 without the mark breaks a guarantee; with it, the nodes were cut off.
        is_stale = bool(response.getheader("KVS-Stale"))
        mark = "marked as stale" if is_stale else "not marked as stale"
        is_good = response.status in (200, 201) and not is_stale
        assert is_good, f"{method}: {response.status}, {mark}: {text!r}"
        answer: dict[str, str] = json.loads(text)
        return answer


class RedisLoad:
    """Writes and reads as a Redis client."""

    host = HOST

    def __init__(self, *, keeps: bool) -> None:
        """:param keeps: whether a connection is used until the node ends it."""
        self._keeps = keeps
        self._context = tls_context()
        self._socket: socket.socket | None = None

    def __call__(self, key: str) -> None:
        """Write a key and read it."""
        self._expect(f"SET {key} {key}", "+OK\r\n")
        self._expect(f"GET {key}", f"${len(key)}\r\n{key}\r\n")

    def _expect(self, command: str, wanted: str) -> None:
        reply = self._ask(command)
        assert reply == wanted, f"{command}: {reply!r}"

    def _ask(self, command: str) -> str:
        # A node cannot announce that it will close a connection.  So clients connect
        # again if one that they have kept has ended without a reply.
        line, self._socket = self._socket, None
        reply = "" if line is None else _exchange(line, command)
        if line is None or not reply:
            line = self._connect()
            reply = _exchange(line, command)
        if self._keeps:
            self._socket = line
        else:
            line.close()
        return reply

    def _connect(self) -> socket.socket:
        line = socket.create_connection((self.host, 6379), TIMEOUT_S)
        if self._context is not None:
            line = self._context.wrap_socket(line, server_hostname=self.host)
        reply = _exchange(line, f"AUTH {os.environ['KVS_TOKEN']}")
        assert reply == "+OK\r\n", f"AUTH: {reply!r}"
        return line


class PrimaryLoad(RedisLoad):
    """Uses the balancer instead; fails if a new connection misses the primary."""

    host = "kvs-primary"

    def __call__(self, key: str) -> None:
        """Write a key and read it, and ask which node answers."""
        super().__call__(key)
        if self._keeps:
            # The balancer leaves a connection at its node when the primary changes.
            return
        primary = self._ask("SENTINEL GET-MASTER-ADDR-BY-NAME kvs").split()[2]
        reached = self._ask("CLIENT INFO").partition("laddr=")[2].split()[0]
        wanted = f"{socket.gethostbyname(primary)}:6379"
        assert reached.endswith(wanted), f"reached {reached}, not {wanted}"


def _exchange(line: socket.socket, command: str) -> str:
    """Return the short reply to a command; empty if the connection has ended."""
    try:
        line.sendall(f"{command}\r\n".encode())
        return line.recv(4096).decode()
    except (ConnectionError, ssl.SSLEOFError):
        return ""


def run(name: str, write_and_read: Callable[[str], None]) -> None:
    """Be one client, forever."""
    for number in itertools.count():
        key = f"{name}-{number}"
        try:
            write_and_read(key)
            line = f"wrote {key}"
        except Exception as error:
            line = f"failed {key}: {error!r} at {time.strftime('%X')}"
        sys.stdout.write(f"{line}\n")
        time.sleep(PAUSE_S)


if __name__ == "__main__":
    loads = {"http": HttpLoad, "redis": RedisLoad, "primary": PrimaryLoad}
    for kind, keeps in itertools.product(sys.argv[1:], (True, False)):
        client = loads[kind](keeps=keeps)
        Thread(
            target=run, args=(f"{kind}-{'kept' if keeps else 'new'}", client)
        ).start()
