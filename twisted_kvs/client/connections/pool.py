"""The pool of idle connections, and the texts for connection errors."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Any, Generic, Protocol, TypeVar

from .nodes import NodeAddress

IDLE_S = 30.0
"""Connections are kept this long without a request; nodes keep them longer."""
CLOSED = "the connection was closed before the end of the answer"
LATE = "no answer in time"
VERIFY_FAILED = "certificate verify failed"
UNTRUSTED = "it is not from a CA that this client trusts"
OTHER_NAME = "it is for other names"
OUT_OF_DATE = "it has expired or is not valid yet"
NO_CA = "cannot use the CA file"
NO_TLS = "it does not speak TLS"
_VERIFY_CODES = {
    **dict.fromkeys((2, 7, 18, 19, 20, 21), UNTRUSTED),
    **dict.fromkeys((9, 10), OUT_OF_DATE),
    **dict.fromkeys((62, 64), OTHER_NAME),
}
"""Why a certificate was refused, by OpenSSL's ``X509_V_ERR_*`` code."""


class Idle(Protocol):
    """What the pool needs of an idle connection."""

    def is_open(self) -> bool:
        """Whether the connection can carry another request."""

    def close(self) -> None:
        """Close the connection; do nothing if it is closed."""


_C = TypeVar("_C", bound=Idle)


class Pool(Generic[_C]):
    """The idle connections to each node; threads may share it."""

    def __init__(self) -> None:
        self._idle: dict[NodeAddress, list[tuple[_C, float]]] = {}

    def take(self, node: NodeAddress, now: float) -> _C | None:
        """
        Remove and return a usable connection, or None; close unusable connections.
        """
        idle = self._idle.get(node)
        while idle:
            try:
                connection, since = idle.pop()
            except IndexError:
                # Another thread has taken the last connection.
                break
            if now - since < IDLE_S and connection.is_open():
                return connection
            connection.close()
        return None

    def give(self, node: NodeAddress, connection: _C, now: float) -> None:
        """Keep a connection for the next request."""
        self._idle.setdefault(node, []).append((connection, now))

    def close(self) -> None:
        """Close all idle connections."""
        for idle in list(self._idle.values()):
            while idle:
                idle.pop()[0].close()


def addresses(results: Iterable[tuple[Any, ...]]) -> list[str]:
    """Return the IP addresses in a result of ``getaddrinfo``, each once."""
    return list(dict.fromkeys(str(one[4][0]) for one in results))


def reason(error: BaseException) -> str:
    """Describe a connection, timeout or TLS error in a few words."""
    if isinstance(error, TimeoutError):
        return LATE
    # TLS errors are recognized by their attributes, because ssl is slow to import.
    if cause := _VERIFY_CODES.get(getattr(error, "verify_code", 0)):
        return f"{VERIFY_FAILED}: {cause}"
    if getattr(error, "reason", "") in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return NO_TLS
    text = getattr(error, "strerror", None) or str(error) or type(error).__name__
    if isinstance(error, ConnectionError) and error.errno:
        # Use the system's text: the message of asyncio does not say why.
        text = os.strerror(error.errno)
    return str(text)
