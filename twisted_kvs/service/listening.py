"""Where a node listens: the endpoints of its ports."""

from __future__ import annotations

import socket
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from twisted.application.service import IService, MultiService
from twisted.internet.endpoints import serverFromString
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IReactorCore

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import BadConfiguration, BadName
from twisted_kvs.core.names import ip_version, is_loopback, split_name

from .configuration.addresses import REDIS_PORT, parse_address, without_password
from .configuration.options import Configuration
from .configuration.variables import IN_CONTAINER, LISTEN, REDIS_LISTEN
from .lifecycle import one_line

BACKLOG = 1024
"""The listen backlog: connections that the kernel accepts while the node is busy.  With
Twisted's default of 50, clients that connect all at once wait for seconds.
``net.core.somaxconn`` may impose a lower limit."""
NETWORK = Path("/sys/class/net")


class _PortKind(NamedTuple):
    """The HTTP or the Redis port, as error messages about its setting describe it."""

    setting: str
    scheme: str
    example: int


_HTTP = _PortKind(LISTEN.shown, "http", 8080)
_REDIS = _PortKind(REDIS_LISTEN.shown, "redis", REDIS_PORT)


class PortService(MultiService):
    """Opens a port; if that fails, the error names the setting that chose it."""

    def __init__(self, port: IService, *, given: str) -> None:
        """:param given: the setting that chose the port, and its value, for errors."""
        super().__init__()
        port.setServiceParent(self)
        self._given = given

    def privilegedStartService(self) -> None:
        """
        Open the port.

        :raises BadConfiguration: with one line, if it cannot be opened.
        """
        try:
            super().privilegedStartService()
        # Sockets raise OverflowError for a port number above 65535, as in tcp:99999.
        except (OSError, CannotListenError, OverflowError) as error:
            raise BadConfiguration(
                f"{self._given} ({one_line(error)}), expected a free port on an "
                "address of this machine"
            ) from None


def find_endpoint(configuration: Configuration, reactor: IReactorCore) -> str:
    """
    Return the Twisted endpoint for the HTTP port, and check that it can be used.

    The check comes before a daemon forks.  After that, it could report a problem only
    in its log.

    :raises BadConfiguration: with one line, if it cannot be used.
    """
    listen, (_, port) = configuration.listen, split_name(configuration.me)
    if listen is not None and listen != IN_CONTAINER:
        return _parse_endpoint(configuration, listen, reactor, _HTTP)
    interface = _usual_interface(configuration)
    if not interface and not configuration.is_named:
        # Skip the probe: this is a container, where no other process has the port.
        return endpoint(interface, port)
    family = socket.AF_INET6 if ":" in interface else socket.AF_INET
    try:
        with closing(socket.socket(family, socket.SOCK_STREAM)) as probe:
            # Set SO_REUSEADDR, as Twisted does.  Without it, connections that closed a
            # moment ago would block the port.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((interface, port))
            probe.listen(1)
    except OSError as error:
        raise BadConfiguration(
            f"IPPORT (--ipport): got {configuration.me}, but the node cannot listen on "
            f"port {port} of {interface or 'all addresses'} ({error.strerror}); "
            "expected a free port on an address of this machine"
        ) from None
    return endpoint(interface, port)


def find_redis_endpoint(
    configuration: Configuration, reactor: IReactorCore
) -> str | None:
    """
    Return the endpoint for Redis clients; None if there is none.

    :raises BadConfiguration: with one line, if it is invalid.
    """
    listen = configuration.redis_listen
    if listen is None:
        return None
    return _parse_endpoint(configuration, listen, reactor, _REDIS)


def find_unnamed(configuration: Configuration) -> frozenset[str]:
    """
    Return the variables of the ports that listen at all addresses although the operator
    has not said so.  ``own_addresses.py`` restricts these ports.
    """
    listen = configuration.listen
    is_in_container = listen == IN_CONTAINER and not _has_network_card()
    if is_in_container or is_loopback(configuration.me):
        return frozenset()
    unnamed = {
        LISTEN.name: listen in {None, IN_CONTAINER} or str(listen).isdigit(),
        REDIS_LISTEN.name: (configuration.redis_listen or "").isdigit(),
    }
    return frozenset(name for name, is_unnamed in unnamed.items() if is_unnamed)


def _usual_interface(configuration: Configuration) -> str:
    """Return the address to listen on if the operator has named none."""
    unnamed = configuration.listen == IN_CONTAINER and not configuration.is_named
    if unnamed and not _has_network_card():
        return ""
    return default_interface(configuration.me, has_ipv6=_has_ipv6())


def _parse_endpoint(
    configuration: Configuration, listen: str, reactor: IReactorCore, kind: _PortKind
) -> str:
    """
    Validate a listen setting (address, URL or endpoint); return a Twisted endpoint.
    """
    has_tls = configuration.tls is not None
    try:
        address = parse_address(listen, scheme=kind.scheme, has_tls=has_tls)
    except BadName as error:
        raise _refusal(kind, listen, str(error)) from None
    if address is not None:
        interface, port = address
        if interface is None:
            interface = _usual_interface(configuration)
        return endpoint(interface, port)
    if listen.startswith("ssl:"):
        raise BadConfiguration(
            f"{kind.setting}: got {listen!r}, expected an endpoint without "
            "TLS; set KVS_TLS_CERT to turn it on"
        )
    if listen.startswith(("tcp:", "tcp6:", "unix:")) and "backlog=" not in listen:
        # Try to add a backlog.  That fails if the operator has given one as a
        # positional argument.
        with suppress(TypeError, ValueError):
            with_backlog = f"{listen}:backlog={BACKLOG}"
            serverFromString(reactor, with_backlog)
            return with_backlog
    try:
        serverFromString(reactor, listen)
    except Exception as error:
        raise _refusal(kind, listen, one_line(error)) from None
    return listen


def _refusal(kind: _PortKind, listen: str, cause: str) -> BadConfiguration:
    port = kind.example
    return BadConfiguration(
        f"{kind.setting}: got {without_password(listen)!r} ({cause}), expected a port "
        f"such as {port}, an IP address with a port such as 0.0.0.0:{port} or "
        f"[::]:{port}, or a Twisted server endpoint such as tcp:{port}"
    )


def _has_network_card() -> bool:
    """
    Whether a physical network interface is visible; in a container's network none is.
    """
    return any(NETWORK.glob("*/device"))


def _has_ipv6() -> bool:
    try:
        socket.socket(socket.AF_INET6, socket.SOCK_STREAM).close()
    except OSError:
        return False
    return True


def default_interface(me: Name, *, has_ipv6: bool) -> str:
    """
    Return the address that a node listens on if ``KVS_LISTEN`` is not set.

    That is the node's own address if it is a loopback address, else all addresses;
    ``own_addresses.py`` says why.

    :param has_ipv6: whether this machine supports IPv6; a node that is named by a host
        name also runs without IPv6.
    :returns: an address; ``""`` for all of IPv4, ``"::"`` for all of IPv6 and IPv4.
    """
    host, _ = split_name(me)
    version = ip_version(me)
    if is_loopback(me):
        return host if version else "127.0.0.1"
    return "::" if version == 6 or (version == 0 and has_ipv6) else ""


def endpoint(interface: str, port: int) -> str:
    """Return the string of a Twisted server endpoint for an address and a port."""
    kind = "tcp6" if ":" in interface else "tcp"
    where = f":interface={interface}".replace(":", r"\:")[1:] if interface else ""
    return f"{kind}:{port}{where}:backlog={BACKLOG}"
