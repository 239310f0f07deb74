"""TLS for the blocking and asyncio clients; imported only if a node needs it."""

from __future__ import annotations

import os
import socket
import ssl
from functools import lru_cache
from pathlib import Path

from twisted_kvs.text import repaired_pem

from .pool import NO_CA


def trust(ca: str | None, *, shared: bool = True) -> ssl.SSLContext:
    """
    Return a context that trusts the certificates in a file; None: those of the system.

    :param shared: False returns a new context, which the caller may change.
    :raises OSError: if the file cannot be read, or has no certificate.
    """
    try:
        return (_trust if shared else _trust.__wrapped__)(ca, modified_ns(ca))
    except OSError as error:
        why = "no certificate" if isinstance(error, ssl.SSLError) else error.strerror
        raise OSError(f"{NO_CA} {ca}: {why}") from None


@lru_cache(maxsize=16)
def _trust(ca: str | None, _modified_ns: int) -> ssl.SSLContext:
    # Repair only a regular file: a pipe can be read only once.
    if ca and os.path.isfile(ca) and (pem := repaired_pem(Path(ca).read_bytes())):
        context = ssl.create_default_context(cadata=pem.decode())
    else:
        context = ssl.create_default_context(cafile=ca)
    # Turn off the strict checks that Python 3.13 turned on.  CAs that work with older
    # versions may lack "keyUsage".
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def modified_ns(ca: str | None) -> int:
    """
    Return the modification time of a CA file, which invalidates cached contexts.

    :raises OSError: if there is no such file.
    """
    return 0 if ca is None else os.stat(ca).st_mtime_ns


def receive_at_once(connection: socket.socket, bytes_max: int) -> bytes | None:
    """
    Return what has arrived on a connection that has input; empty at its end.

    :returns: None if it is only a message of TLS itself, such as a session ticket.
    """
    limit_s = connection.gettimeout()
    connection.settimeout(0)
    try:
        return connection.recv(bytes_max)
    except ssl.SSLWantReadError:
        return None
    finally:
        connection.settimeout(limit_s)
