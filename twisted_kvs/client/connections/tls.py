"""TLS for the blocking and asyncio clients; imported at the first use of TLS."""

from __future__ import annotations

import os
import socket
import ssl
from contextlib import nullcontext
from functools import lru_cache

from twisted_kvs.pem import for_openssl

from .pool import NO_CA


def tls_context(path: str | None, *, shared: bool = True) -> ssl.SSLContext:
    """
    Return a context that trusts the certificates in the file ``path``, or the system's
    certificates if that is None.

    :param shared: False returns a new context, which the caller may change.
    :raises OSError: if the file cannot be read, or has no certificate.
    """
    try:
        return (_cached if shared else _cached.__wrapped__)(path, modified_ns(path))
    except OSError as error:
        why = "no certificate" if isinstance(error, ssl.SSLError) else error.strerror
        raise OSError(f"{NO_CA} {path}: {why}") from None


@lru_cache(maxsize=16)
def _cached(path: str | None, _modified_ns: int) -> ssl.SSLContext:
    with for_openssl(path) if path else nullcontext() as readable:
        context = ssl.create_default_context(cafile=readable)
    # Turn off the strict checks that Python 3.13 turned on.  CAs that work with older
    # versions may lack "keyUsage".
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def modified_ns(path: str | None) -> int:
    """
    Return the modification time of a CA file, which invalidates cached contexts.

    :raises OSError: if there is no such file.
    """
    return 0 if path is None else os.stat(path).st_mtime_ns


def receive_at_once(connection: socket.socket, bytes_max: int) -> bytes | None:
    """
    Read from a readable socket without blocking; empty if the node has closed it.

    :returns: None if only a message of TLS itself has arrived, such as a session
        ticket.
    """
    limit_s = connection.gettimeout()
    connection.settimeout(0)
    try:
        return connection.recv(bytes_max)
    except ssl.SSLWantReadError:
        return None
    finally:
        connection.settimeout(limit_s)
