"""
The ports, directory, signing keys and first view of each group.

Invariant: a machine whose ports overlap or are taken is refused before its data
directory is touched.

Rule: G2, groups.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from dataclasses import replace
from itertools import combinations
from pathlib import Path
from typing import NamedTuple

from twisted.internet.interfaces import IReactorCore

from twisted_kvs.core.causality import Name
from twisted_kvs.core.cluster.view import Member, ReplicaCount, View
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.names import PORT_MAX, split_name
from twisted_kvs.core.settings import Settings
from twisted_kvs.service.announcing import address_of
from twisted_kvs.service.configuration.options import Configuration
from twisted_kvs.service.configuration.variables import (
    GROUPS,
    IN_CONTAINER,
    IPPORT,
    LISTEN,
    REDIS_ANNOUNCE,
    REDIS_LISTEN,
    Variable,
)
from twisted_kvs.service.listening import (
    BACKLOG,
    endpoint,
    find_endpoint,
    find_redis_endpoint,
    find_unnamed,
)
from twisted_kvs.slots import SlotRange

from .splitting import directory_of


class PortRange(NamedTuple):
    """Consecutive TCP ports of one interface, and the setting that chose them."""

    setting: Variable
    interface: str
    ports: range

    def __str__(self) -> str:
        return (
            f"{self.setting.name} needs the ports {self.ports[0]} to {self.ports[-1]}"
        )

    def endpoint(self, offset: int) -> str:
        return endpoint(self.interface, self.ports[offset])

    def listen(self, port: int, *, shared: bool = False) -> socket.socket:
        """
        Return a listening socket, or raise ``BadConfiguration``.

        :param shared: whether the kernel divides connections among all such sockets.
        """
        is_ipv6 = ":" in self.interface
        try:
            return socket.create_server(
                (self.interface, port),
                family=socket.AF_INET6 if is_ipv6 else socket.AF_INET,
                backlog=BACKLOG,
                reuse_port=shared,
                dualstack_ipv6=self.interface == "::" and socket.has_dualstack_ipv6(),
            )
        except OSError as error:
            raise BadConfiguration(
                f"{GROUPS.shown}: {self}, but the node cannot listen on {port} of "
                f"{self.interface} ({str(error.strerror).partition(' (')[0]})"
            ) from None


class GroupLayout(NamedTuple):
    """The configuration, slots and ports with which a group's process is started."""

    configuration: Configuration
    """The group's configuration; its node name and VIEW are those of the machine."""
    slot_range: SlotRange
    http: PortRange
    """The machine's HTTP ports: the public port, then one for each group."""
    redis: PortRange | None
    unnamed: frozenset[str] = frozenset()
    """What ``find_unnamed`` returns for the machine."""

    def check_ports(self) -> None:
        """Raise ``BadConfiguration`` unless all ports of the machine are free."""
        for port_range in filter(None, (self.http, self.redis)):
            for port in port_range.ports:
                port_range.listen(port).close()


def lay_out(machine: Configuration, reactor: IReactorCore) -> list[GroupLayout]:
    """
    Derive each group's configuration, slots and ports from the machine's configuration.

    :raises BadConfiguration: with one line, if ports overlap or do not exist.
    """
    groups = machine.groups
    check_names([machine.me, *machine.first_view, *machine.join], groups)
    setting = IPPORT if machine.listen in (None, IN_CONTAINER) else LISTEN
    http = _ports(setting, find_endpoint(machine, reactor), 1 + groups)
    redis_listen = find_redis_endpoint(machine, reactor)
    redis = _ports(REDIS_LISTEN, redis_listen, groups) if redis_listen else None
    if redis is not None and not {*http.ports}.isdisjoint(redis.ports):
        raise BadConfiguration(
            f"{GROUPS.shown}: got {groups}, so {http} and {redis}; expected ports that "
            "do not overlap"
        )
    root, announced = machine.directory, machine.redis_announce
    if announced is not None:
        _check_last_port(REDIS_ANNOUNCE, split_name(announced)[1] + groups - 1)
    return [
        GroupLayout(
            replace(
                machine,
                listen=http.endpoint(slot_range.port_offset),
                redis_listen=redis and redis.endpoint(slot_range.number),
                redis_announce=announced
                and _with_port_offset(announced, slot_range.number),
                directory=root and str(directory_of(Path(root), slot_range)),
                secrets=machine.secrets.labelled(slot_range.label),
                settings=_divide_cap(machine.settings, groups),
            ),
            slot_range,
            http,
            redis,
            find_unnamed(machine),
        )
        for slot_range in SlotRange.all_of(groups)
    ]


def _ports(setting: Variable, listen: str, count: int) -> PortRange:
    address = address_of(listen)
    if address is None or not int(address[1]):
        raise BadConfiguration(
            f"{setting.shown}: got {listen!r}, expected a TCP port of an IP address, "
            f"because {GROUPS.name} needs the ports above it, too"
        )
    first = int(address[1])
    _check_last_port(setting, first + count - 1)
    return PortRange(setting, str(address[0]), range(first, first + count))


def _check_last_port(setting: Variable, port: int) -> None:
    if port > PORT_MAX:
        raise BadConfiguration(
            f"{setting.shown}: {GROUPS.name} needs the ports above it, up to {port}; "
            f"expected at most {PORT_MAX}"
        )


def check_names(names: Sequence[Name], groups: int) -> None:
    """Raise ``BadConfiguration`` unless each machine has room for its groups' ports."""
    for name in names:
        if (last := split_name(name)[1] + groups) > PORT_MAX:
            raise BadConfiguration(
                f"{GROUPS.shown}: got {groups}, so {name} needs the ports up to "
                f"{last}; expected at most {PORT_MAX}"
            )
    for one, other in combinations(dict.fromkeys(names), 2):
        (host, port), (other_host, other_port) = split_name(one), split_name(other)
        is_same = host == other_host or {host, other_host} == {"localhost", "127.0.0.1"}
        if is_same and abs(port - other_port) <= groups:
            raise BadConfiguration(
                f"{GROUPS.shown}: got {groups}, so the ports of {one} and {other} "
                f"overlap; expected ports that are at least {groups + 1} apart"
            )


def _with_port_offset(name: Name, offset: int) -> Name:
    host, _, port = name.rpartition(":")
    return Name(f"{host}:{int(port) + offset}")


def _divide_cap(settings: Settings, groups: int) -> Settings:
    """Let the groups share the cap."""
    if settings.data_bytes_max:
        settings = replace(settings, data_bytes_max=settings.data_bytes_max // groups)
    return settings


def first_view(names: Sequence[Name], slot_range: SlotRange, k: int | None) -> View:
    """Return a group's first view: VIEW, rotated to spread the groups' replicas."""
    k = ReplicaCount.given(k).k
    if k >= len(names):
        return View.start(names)
    entries = View.start(names).entries
    rotation = slot_range.number * k % len(names)
    # Rotate by lowering the entry numbers of the members in front.  A machine with an
    # empty disk starts with this view, too, and must not change a view that a split has
    # copied.
    front = names[rotation:] if rotation else ()
    return View(entries | {n: Member(0, True, entries[n].first) for n in front})
