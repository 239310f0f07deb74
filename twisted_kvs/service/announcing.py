"""
The address that a node announces to Redis clients, and the addresses that its log
shows.

Rule: R23, the primary.
"""

from __future__ import annotations

import ipaddress
import re
import socket
from collections.abc import Callable

from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.peer import RedisAddress
from twisted_kvs.core.names import ip_version, is_name, split_name

from .configuration.options import Configuration

_PORT = re.compile(r"tcp6?:(?:.*:)??(?:port=)?([0-9]{1,5})(?::|$)")
_INTERFACE = re.compile(r":interface=((?:\\.|[^:])*)")


def is_own(host: str) -> bool:
    """Whether an IP address is local to this machine; behind NAT it is not."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError:
        return False
    return True


def find_redis_address(
    configuration: Configuration,
    endpoint: str,
    *,
    is_own: Callable[[str], bool] = is_own,
) -> RedisAddress:
    """
    Return the address that this node announces to Redis clients, and its TLS modes.

    :param endpoint: the Twisted endpoint on which it listens for them.
    """
    announced, tls = configuration.redis_announce, configuration.tls
    return RedisAddress(
        name=announced or _default_name(configuration.me, endpoint, is_own),
        announced=announced is not None,
        plain=tls is None or not tls.required,
        tls=tls is not None,
    )


def _default_name(
    me: Name, endpoint: str, is_own: Callable[[str], bool]
) -> Name | None:
    """
    Return the default address for Redis clients: the node's IP with the Redis port.

    :returns: None if the node has a host name, or the endpoint does not listen on its
        IP.
    """
    address = address_of(endpoint)
    # Announce no host name: clients may be unable to resolve it, though nodes can.
    if address is None or not ip_version(me):
        return None
    (interface, port), (host, _) = address, split_name(me)
    if interface.is_unspecified:
        is_reachable = interface.version >= ip_version(me) and is_own(host)
    else:
        is_reachable = interface == ipaddress.ip_address(host)
    name = f"{me.rpartition(':')[0]}:{port}"
    return Name(name) if is_reachable and is_name(name) else None


def show_endpoint(endpoint: str) -> str:
    """Return a TCP endpoint as ``ip:port``, and any other one as it is."""
    address = address_of(endpoint)
    if address is None:
        return endpoint
    ip, port = address
    return f"[{ip}]:{port}" if ip.version == 6 else f"{ip}:{port}"


def address_of(
    endpoint: str,
) -> tuple[ipaddress.IPv4Address | ipaddress.IPv6Address, str] | None:
    """Return the address and the port of a TCP endpoint; None for any other one."""
    port, interface = _PORT.match(endpoint), _INTERFACE.search(endpoint)
    if port is None:
        return None
    everywhere = "::" if endpoint.startswith("tcp6") else "0.0.0.0"  # noqa: S104 - not bound
    given = interface and interface[1].replace("\\", "")
    try:
        return ipaddress.ip_address(given or everywhere), port[1]
    except ValueError:
        return None
