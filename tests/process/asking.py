"""A blocking client for tests: one connection, one request, one answer, timed."""

from __future__ import annotations

import json
import re
import socket
import ssl
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPSConnection
from typing import Any
from urllib.parse import quote, urlencode

from twisted_kvs.simulation.world.redis_client import encode_command, read_reply

from .timing import limit_s

HTTPS = "https://"
token = ""
"""Access token of all requests; with one, all go over TLS, too."""
TIMEOUT_S = limit_s(5.0)
"""Far above what is promised, so that a late answer is seen as such."""


@dataclass(frozen=True, slots=True)
class Answer:
    """What a node answered, and after how long."""

    status: int
    fields: Mapping[str, Any]
    headers: Mapping[str, str]
    """Names in lower case."""
    seconds: float
    """From before the connection was made until the last byte was here."""

    @property
    def payload(self) -> str:
        """Its causal payload."""
        return str(self.fields["causal_payload"])

    @property
    def stale(self) -> bool:
        """Whether it is marked as perhaps not fresh."""
        return self.headers.get("kvs-stale") == "true"


def ask(
    name: str,
    method: str,
    path: str,
    *,
    body: bytes | Iterable[bytes] | None = None,
    headers: Mapping[str, str] | None = None,
) -> Answer:
    """
    Send a request.

    :param name: ``ip:port``, or ``https://ip:port``.
    :raises OSError: if there is no answer; also for HTTP that is none.
    """
    began = time.monotonic()
    connection = _connect(name)
    sent = dict(headers or {})
    if token:
        sent["Authorization"] = f"Bearer {token}"
    try:
        connection.request(method, path, body=body, headers=sent)
        response = connection.getresponse()
        content = response.read()
    finally:
        connection.close()
    return Answer(
        status=response.status,
        fields=json.loads(content),
        headers={key.lower(): value for key, value in response.getheaders()},
        seconds=time.monotonic() - began,
    )


def _connect(name: str) -> HTTPConnection:
    if not (token or name.startswith(HTTPS)):
        return HTTPConnection(name, timeout=TIMEOUT_S)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Most tests are not about certificates.
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    address = name.removeprefix(HTTPS)
    return HTTPSConnection(address, timeout=TIMEOUT_S, context=context)


def scrape(name: str) -> str:
    """Read a node's metrics, as Prometheus does."""
    connection = _connect(name)
    try:
        connection.request("GET", "/metrics")
        return connection.getresponse().read().decode()
    finally:
        connection.close()


def early_count(name: str, metric: str = "answers_total") -> float:
    """Return the sum of the samples whose names continue ``kvs_early_`` so."""
    found = re.findall(rf"^kvs_early_{metric}\S* (\S+)", scrape(name), re.MULTILINE)
    return sum(map(float, found))


def send_form(name: str, method: str, path: str, form: Mapping[str, str]) -> Answer:
    """Send a form, as clients of the API do, also with GET."""
    kind = {"Content-Type": "application/x-www-form-urlencoded"}
    return ask(name, method, path, body=urlencode(form).encode(), headers=kind)


def put(name: str, key: str, value: str, payload: str = "") -> Answer:
    """Write a key."""
    form = {"val": value, "causal_payload": payload}
    return send_form(name, "PUT", f"/kv-store/{quote(key)}", form)


def get(name: str, key: str, payload: str = "") -> Answer:
    """Read a key."""
    form = {"causal_payload": payload}
    return send_form(name, "GET", f"/kv-store/{quote(key)}", form)


def delete(name: str, key: str, payload: str = "") -> Answer:
    """Delete a key."""
    form = {"causal_payload": payload}
    return send_form(name, "DELETE", f"/kv-store/{quote(key)}", form)


def update_view(name: str, kind: str, other: str) -> Answer:
    """Add or remove a node."""
    path = f"/kv-store/update_view?type={kind}"
    return send_form(name, "PUT", path, {"ip_port": other})


def is_replica(name: str) -> bool:
    """Ask a node whether it is a replica."""
    answer = ask(name, "GET", "/kv-store/get_node_details")
    return {"Yes": True, "No": False}[answer.fields["replica"]]


def replicas(name: str) -> list[str]:
    """Ask a node for the list of replicas."""
    found = ask(name, "GET", "/kv-store/get_all_replicas").fields["replicas"]
    assert isinstance(found, list)
    return found


def status(name: str) -> Mapping[str, Any]:
    """Ask a node what it says of itself."""
    return ask(name, "GET", "/kvs/status").fields


def ask_redis(port: int, *command: str | bytes, db: int = 0) -> object:
    """Send a command to a port for Redis clients on loopback, and return its reply."""
    select = encode_command("SELECT", db) if db else b""
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as line:
        line.sendall(select + encode_command(*command) + encode_command("QUIT"))
        with line.makefile("rb") as replies:
            text = replies.read()
    return read_reply(text, read_reply(text)[1] if db else 0)[0]


def leave_unread(port: int, *command: str) -> socket.socket:
    """Send a Redis command; return its connection, too small for a long reply."""
    line = socket.socket()
    line.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
    line.connect(("127.0.0.1", port))
    line.sendall(encode_command(*command))
    return line
