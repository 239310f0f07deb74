"""
``python3 -m twisted_kvs.service.healthcheck``: the health check of the container image.

It finds the node's address in the environment variables that configure the node.  The
container engine starts it every few seconds, so it imports only what it needs.
"""

from __future__ import annotations

import os
import re
import socket
import sys
from collections.abc import Mapping

PATH = "/health/live"
TIMEOUT_S = 1.2
"""The health check's timeout for connecting, and again for the answer; the container
engine allows 3 s in all."""
DEFAULT_PORT = 8080
ANSWER_BYTES = 64
"""Bytes to read of the answer: enough for the status line."""

_PARTS = re.compile(r"(?<!\\):")
_AROUND = " \t\r\n\"'"
"""Blanks and quotes to strip from an environment variable, as the node does."""
_ALL = re.compile(r"[0.:]*")
"""Matches the addresses that stand for all interfaces."""
_ADDRESS = re.compile(r"(?:(\w+)://|tcp:)?(\[.*\]|localhost|[\d.*]*)(?::(\d+))?/?")
"""Matches a listen address.  It repeats the forms of ``addresses.py``, which is too
slow to import."""


def where(environment: Mapping[str, str]) -> tuple[str, int]:
    """Return host and port at which a node with this environment can be reached."""
    listen = environment.get("KVS_LISTEN", "").strip(_AROUND)
    kind, *parts = _PARTS.split(listen)
    options = dict(part.split("=", 1) for part in parts if "=" in part)
    port = options.get("port") or next((part for part in parts if "=" not in part), "")
    if kind in ("tcp", "tcp6") and port.isdecimal():
        return _reachable(options.get("interface", "").replace("\\", "")), int(port)
    if match := _ADDRESS.fullmatch(listen.lower()):
        scheme, host, port = match.groups()
        if port or scheme:
            default_port = 443 if scheme == "https" else 80
            return _reachable(host.strip("[]*")), int(port or default_port)
    # KVS_LISTEN names no address.  The node then listens on the address in IPPORT if
    # that is a loopback address, and otherwise on all addresses.
    host, _, port = environment.get("IPPORT", "").strip(_AROUND).rpartition(":")
    if not host.startswith("127."):
        host = "localhost"
    port = listen if listen.isdecimal() else port
    return host, int(port) if port.isdecimal() else DEFAULT_PORT


def _reachable(interface: str) -> str:
    return "localhost" if _ALL.fullmatch(interface) else interface


def is_live(host: str, port: int, *, tls: bool = False) -> bool:
    """
    Return whether a node answers its liveness check with status 200.

    :param tls: whether the node has a certificate; it is not checked.
    :raises OSError: if there is no connection or no answer in time.
    """
    connection = socket.create_connection((host, port), timeout=TIMEOUT_S)
    if tls:
        connection = _secured(connection)
    with connection:
        request = f"GET {PATH} HTTP/1.0\r\nHost: {host}:{port}\r\n\r\n"
        connection.sendall(request.encode())
        answer = connection.recv(ANSWER_BYTES)
    return answer.startswith((b"HTTP/1.0 200 ", b"HTTP/1.1 200 "))


def _secured(connection: socket.socket) -> socket.socket:
    import ssl

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Do not verify: an expired certificate is no reason to restart the node.
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context.wrap_socket(connection)


def main() -> int:
    """Check the node and return the exit status: 0 if it is live, else 1."""
    tls = bool(os.environ.get("KVS_TLS_CERT"))
    try:
        return 0 if is_live(*where(os.environ), tls=tls) else 1
    except OSError as error:
        print(f"the node does not answer: {error}", file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(main())
