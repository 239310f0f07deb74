"""Parse listen addresses in the usual forms: a port, ``host:port`` or a URL."""

from __future__ import annotations

import ipaddress
import re

from twisted_kvs.core.errors import BadName
from twisted_kvs.core.names import PORT_MAX

REDIS_PORT = 6379
_DEFAULT_PORTS = {"http": 80, "https": 443, "redis": REDIS_PORT, "rediss": REDIS_PORT}
_URL = re.compile(r"(?!unix:)([a-z]+)://([^/]*)(.*)", re.DOTALL)
_HOST = r"\[[^]]*\]|localhost|\*|[\w-]*\.[\w.-]*|"
"""Matches the host in a listen address.  A single word other than ``localhost`` is no
host, but the type of a Twisted endpoint."""
_ADDRESS = re.compile(rf"(?:tcp:(?=.*:))?({_HOST})(?::([^:]*))?")
_UNBRACKETED = re.compile(r"[0-9a-f]*:[0-9a-f]*:[0-9a-f:]*")


def parse_address(
    text: str, *, scheme: str, has_tls: bool
) -> tuple[str | None, int] | None:
    """
    Parse a listen address: ``PORT``, ``:PORT``, ``HOST:PORT`` or a URL.

    :param scheme: the port's URL scheme without TLS: ``http`` or ``redis``.
    :param has_tls: whether the node has a certificate.
    :returns: an IP address and a port.  The address is empty for all of IPv4, and None
        if only a port is given.  None if this is rather a Twisted endpoint.
    :raises BadName: with the cause, if it has one of these forms but cannot be used.
    """
    text = text.lower()
    if text.isdigit():
        return None, _port(text)
    if url := _URL.fullmatch(text):
        url_scheme, address, path = url.groups()
        _check_scheme(url_scheme, scheme, has_tls)
        if "@" in text:
            raise BadName("it has a user or password; set KVS_AUTH_FILE instead")
        if path not in ("", "/") and (scheme, path) != ("redis", "/0"):
            raise BadName("it has a path or a database")
        host, colon, port = address.rpartition(":")
        if not colon or address.endswith("]"):
            host, port = address, str(_DEFAULT_PORTS.get(url_scheme, ""))
        return _interface(host), _port(port)
    if match := _ADDRESS.fullmatch(text):
        return _interface(match[1]), _port(match[2] or "")
    if _UNBRACKETED.fullmatch(text):
        raise BadName("an IPv6 address needs brackets")
    return None


def without_password(text: str) -> str:
    """Return a URL with user and password masked, for error messages."""
    return re.sub(r"(?s)://.*@", "://...@", text)


def _check_scheme(given: str, scheme: str, has_tls: bool) -> None:
    if given not in (scheme, f"{scheme}s", "tcp"):
        raise BadName(f"this port speaks {scheme}, not {given}")
    if given == f"{scheme}s" and not has_tls:
        raise BadName(f"{given} needs a certificate; set KVS_TLS_CERT")


def _interface(host: str) -> str:
    if host in ("", "*"):
        return ""
    if host == "localhost":
        return "127.0.0.1"
    try:
        if host.startswith("[") and host.endswith("]"):
            return str(ipaddress.IPv6Address(host[1:-1]))
        return str(ipaddress.IPv4Address(host))
    except ValueError:
        # Refuse a host name: it can stand for several addresses, and they can change.
        raise BadName("the host is neither an IP address nor localhost") from None


def _port(text: str) -> int:
    if not text:
        raise BadName("the port is missing")
    if not re.fullmatch("[0-9]{1,5}", text) or not 0 < int(text) <= PORT_MAX:
        raise BadName(f"the port is not a number from 1 to {PORT_MAX}")
    return int(text)
