"""
Keeps a node closed at those addresses of its machine that ``IPPORT`` does not name.

A server has 10.0.0.21 in a private network, and a public address.  Its node is started
with ``IPPORT=10.0.0.21:8080``.  If it answered at all addresses, the whole internet
could read its keys.

Listening only at 10.0.0.21 would lock out the programs that use localhost, and the node
could not start before a VPN has brought that address up.  So a port listens at all
addresses, and asks ``refusal`` where each connection has arrived.

Behind NAT, ``IPPORT`` is no address of the machine.  The node then cannot know which of
its addresses is meant, and answers at all.

The cases are in ``service/test_own_addresses.py``.
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Callable, Collection
from threading import Thread

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import Forbidden
from twisted_kvs.core.names import split_name

from .announcing import is_own

LOOK_AGAIN_S = 10.0
"""A host name may get another address, and an interface may come up late."""


def find_own(host: str) -> set[str]:
    """Return the addresses of a host that this machine has, other than loopback."""
    try:
        entries = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError:
        return set()
    found = {_plain(str(entry[4][0])) for entry in entries}
    return {str(one) for one in found if not one.is_loopback and is_own(str(one))}


class OwnAddresses:
    """The addresses at which a port answers if its setting names none."""

    def __init__(
        self, me: Name, find: Callable[[str], Collection[str]] = find_own
    ) -> None:
        """:param find: as ``find_own``; it may block."""
        self._me, self._find = me, find
        self._addresses = find(split_name(me)[0])
        self._thread = Thread()

    def look_again(self) -> None:
        """Update the addresses in a thread, so that dead DNS stalls nothing."""
        if not self._thread.is_alive():
            self._thread = Thread(target=self.update, daemon=True)
            self._thread.start()

    def update(self) -> None:
        """Update the addresses; a failure of DNS or of an interface opens no other."""
        self._addresses = self._find(split_name(self._me)[0]) or self._addresses

    def refusal(self, setting: str, local: str, port: int) -> Forbidden | None:
        """
        Return the error for a connection to a local address; None if it is welcome.

        :param setting: the variable that says where the port listens.
        """
        address = _plain(local)
        if not self._addresses or address.is_loopback:
            return None
        if str(address) in self._addresses:
            return None
        everywhere = "[::]" if address.version == 6 else "0.0.0.0"  # noqa: S104 - advice
        return Forbidden(
            "this node answers only at loopback and at the address of its IPPORT, "
            f"not at {address}; for all addresses, set {setting}={everywhere}:{port}"
        )


def _plain(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Parse an address; a socket for both versions shows one of IPv4 as one of IPv6."""
    address = ipaddress.ip_address(text.partition("%")[0])
    return getattr(address, "ipv4_mapped", None) or address
