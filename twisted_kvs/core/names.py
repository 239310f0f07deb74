"""
Names of nodes: ``ip:port`` in one canonical form, and their order; web origins.

Invariants: an address has exactly one canonical form, so names are compared and hashed
as plain text.  The order is defined for all texts, so nodes agree on it even if a peer
has sent an invalid name.

IPv6 addresses are written as RFC 5952 recommends.

Rule: R1, identity.
"""

from __future__ import annotations

import ipaddress
import re
from functools import lru_cache

from .causality import Name
from .errors import BadName

HOST_CHARACTERS_MAX = 253
PORT_MAX = 65535
_NAME_CHARACTERS_MAX = HOST_CHARACTERS_MAX + len(":65535")
_ACTOR_CHARACTERS_MAX = _NAME_CHARACTERS_MAX + len("#") + 16
_CACHED_NAMES_MAX = 4096

_EXPECTED_FORM = (
    "expected an IPv4 address, an IPv6 address in brackets or a host name, "
    "then a colon and a port from 1 to 65535, as in 10.0.0.21:8080"
)
# Allow underscores: RFC 1123 does not, but container names have them.
_LABEL = "[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?"
_HOST = re.compile(rf"{_LABEL}(?:\.{_LABEL})*")
# Resolvers read a host that ends with a number as an IPv4 address in an old notation,
# as in 10.1 or 0x7f.1.
_NUMERIC_END = re.compile(r"(?:.*\.)?(?:[0-9]+|0x[0-9a-f]*)")
_PORT = re.compile("[1-9][0-9]{0,4}")
_INCARNATION = re.compile("[0-9a-f]{16}")

_ORIGIN = re.compile(
    r"[a-z][a-z0-9+.-]*://(?:[a-z0-9_.-]+|\[[0-9a-f:.]+\])(?::[0-9]{1,5})?"
)
_DEFAULT_PORT = re.compile(r"(http://.*):80$|(https://.*):443$")
"""Matches a web origin with the default port of its scheme, which browsers omit."""

_V4, _V6, _HOST_NAME, _INVALID = range(4)
_Order = tuple[int, int, str, int]


def parse_name(text: str) -> Name:
    """
    Return a node's address in canonical form.

    :param text: ``host:port``.  Upper-case host names and long forms of IPv6 addresses
        are accepted, blanks are not.
    :raises BadName: for any other text; the message says what it got and what it wants.
    """
    host, _, port = text.rpartition(":")
    # isascii() must come before lower(), which turns the Kelvin sign into a plain k.
    if text.isascii() and _PORT.fullmatch(port) and int(port) <= PORT_MAX:
        canonical = _canonical_host(host.lower())
        if canonical is not None:
            return Name(f"{canonical}:{port}")
    raise BadName(f"got {quoted(text)}, {_EXPECTED_FORM}")


def parse_names(text: str) -> tuple[Name, ...]:
    """
    Return the names in a comma-separated list in canonical form, in the order given.

    :param text: blanks around the items are ignored.
    :raises BadName: if the list is empty, or an item is invalid or a duplicate; the
        message shows the item.
    """
    names: list[Name] = []
    for item in text.split(","):
        name = parse_name(item.strip())
        if name in names:
            raise BadName(f"got {name} twice, expected each name once")
        names.append(name)
    return tuple(names)


def parse_origins(text: str) -> tuple[str, ...]:
    """
    Return the web origins in a comma-separated list, as browsers write them.

    :param text: ``*`` stands for all origins.
    :raises BadName: if an item is not an origin; the message shows it.
    """
    origins = [item.strip().lower() for item in text.split(",")]
    for origin in origins:
        if origin != "*" and not _ORIGIN.fullmatch(origin):
            raise BadName(
                f"got {quoted(origin)}, expected * or origins without a path, as in "
                "https://app.example,http://10.0.0.9:3000"
            )
    return tuple(_DEFAULT_PORT.sub(r"\1\2", origin) for origin in origins)


def parse_hosts(text: str) -> tuple[str, ...]:
    """
    Return the host names in a comma-separated list, in lower case.

    :param text: ``*`` stands for all names.
    :raises BadName: if an item is not a host name; the message shows it.
    """
    hosts = [item.strip().lower().removesuffix(".") for item in text.split(",")]
    for host in hosts:
        if host != "*" and not _HOST.fullmatch(host):
            raise BadName(
                f"got {quoted(host)}, expected * or host names without scheme and "
                "port, as in kvs.example.com"
            )
    return tuple(hosts)


def name_order(name: str) -> _Order:
    """
    Return the sort key of a name: IPv4 by number, then IPv6 by number, then host names.
    Equal addresses are ordered by port.

    :param name: any text; invalid names come after all valid ones.
    :returns: different names have different keys.
    """
    # Texts that are too long for a name are not cached: the cache limits the number of
    # entries, not their bytes.
    if len(name) > _NAME_CHARACTERS_MAX:
        return _INVALID, 0, name, 0
    return _cached_order(name)


def split_name(name: Name) -> tuple[str, int]:
    """
    Return the host, without IPv6 brackets, and the port of a node's address.

    :raises BadName: if ``name`` is not canonical.
    """
    if name_order(name)[0] == _INVALID:
        raise BadName(f"got {quoted(name)}, not in canonical form: {_EXPECTED_FORM}")
    host, _, port = name.rpartition(":")
    return host.strip("[]"), int(port)


def is_name(text: str) -> bool:
    """Return whether a text is a node's address (``host:port``) in canonical form."""
    return name_order(text)[0] != _INVALID


@lru_cache(maxsize=_CACHED_NAMES_MAX)
def _cached_is_actor(text: str) -> bool:
    name, separator, incarnation = text.rpartition("#")
    return bool(separator and _INCARNATION.fullmatch(incarnation) and is_name(name))


def is_actor(text: str) -> bool:
    """Return whether a text is a canonical name, ``#`` and 16 hex digits."""
    return len(text) <= _ACTOR_CHARACTERS_MAX and _cached_is_actor(text)


def ip_version(name: Name) -> int:
    """Return 4 or 6 for a name with an IPv4 or IPv6 address, 0 for any other text."""
    return {_V4: 4, _V6: 6}.get(name_order(name)[0], 0)


def is_loopback(name: Name) -> bool:
    """Return whether a node's address is a loopback address or ``localhost``."""
    kind, number, host, _ = name_order(name)
    if kind == _V4:
        return ipaddress.IPv4Address(number).is_loopback
    if kind == _V6:
        address = ipaddress.IPv6Address(number)
        return (address.ipv4_mapped or address).is_loopback
    return kind == _HOST_NAME and host == "localhost"


@lru_cache(maxsize=_CACHED_NAMES_MAX)
def _cached_order(name: str) -> _Order:
    try:
        canonical = parse_name(name)
    except BadName:
        return _INVALID, 0, name, 0
    if canonical != name:
        return _INVALID, 0, name, 0
    host, _, port = name.rpartition(":")
    if host.startswith("["):
        return _V6, int(ipaddress.IPv6Address(host[1:-1])), "", int(port)
    if _NUMERIC_END.fullmatch(host):
        return _V4, int(ipaddress.IPv4Address(host)), "", int(port)
    return _HOST_NAME, 0, host, int(port)


def _canonical_host(host: str) -> str | None:
    try:
        if host.startswith("[") and host.endswith("]"):
            return f"[{_canonical_v6(host[1:-1])}]"
        if _NUMERIC_END.fullmatch(host):
            return str(ipaddress.IPv4Address(host))
    except ValueError:
        return None
    if len(host) <= HOST_CHARACTERS_MAX and _HOST.fullmatch(host):
        return host
    return None


def _canonical_v6(text: str) -> str:
    if "%" in text:
        raise ValueError("a zone is valid on one machine only")
    address = ipaddress.IPv6Address(text)
    # IPv4-mapped addresses: Python before 3.13 writes them in hexadecimal, later
    # versions with dots.  All nodes of a cluster must agree on one form.
    mapped = address.ipv4_mapped
    return str(address) if mapped is None else f"::ffff:{mapped}"


def quoted(text: str) -> str:
    """Return a text for an error message: in quotes, and shortened if it is long."""
    return repr(text if len(text) <= 100 else text[:100] + "...")
