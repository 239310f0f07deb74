"""
Resolve and cache the addresses of host names.

Invariants:

* There is at most one lookup per host name at a time.
* Once a name was resolved its addresses can be used without waiting, even if later
  lookups hang or fail.
* Lookups of peers do not use the reactor's thread pool: if DNS is unreachable they
  would soon block all of its threads.
"""

from __future__ import annotations

import ipaddress
import socket
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import (
    IAddress,
    IHostResolution,
    IReactorFromThreads,
    IReactorPluggableNameResolver,
    IReactorTime,
    IResolutionReceiver,
)
from twisted.python.failure import Failure
from zope.interface import implementer

from twisted_kvs.core.errors import PeerUnreachable

FRESH_S = 30.0
"""How long cached addresses count as fresh; a later use starts a new lookup."""
RETRY_S = 1.0
"""The shortest time between two DNS lookups of one host name."""
HOSTS_MAX = 256
LOOKUPS_MAX = 32
"""Limit for concurrent lookups, each on a thread; further names count as
unreachable."""

Lookup = Callable[[str], "Deferred[list[str]]"]
"""Resolves a host name; fires with its addresses, best first.  It may never fire."""


@dataclass(slots=True)
class _Host:
    addresses: list[str] = field(default_factory=list)
    """The address that last accepted a connection comes first, and failed addresses
    come last.  The others are in the resolver's order."""
    looked_up_at: float = float("-inf")
    """When the last lookup ended, in monotonic seconds."""
    is_suspect: bool = False
    """Whether the last lookup or an address has failed; the next lookup comes
    sooner."""
    is_resolving: bool = False
    failure: str = "no such host"
    waiting: list[Deferred[list[str]]] = field(default_factory=list)


class AddressBook:
    """A DNS cache for the host names of peers, which prefers addresses that worked."""

    def __init__(self, clock: IReactorTime, *, lookup: Lookup) -> None:
        """:param lookup: resolves names; see ``thread_lookup``."""
        self._clock = clock
        self._lookup = lookup
        self._hosts: dict[str, _Host] = {}
        self._lookup_count = 0

    def find(self, host: str) -> Deferred[list[str]]:
        """
        Return the addresses of a host, the most promising first.

        :returns: fires at once for IP addresses and for names in the cache; fails with
            ``PeerUnreachable`` if the name cannot be resolved.  May be cancelled.
        """
        if _is_ip(host):
            return succeed([host])
        entry = self._entry_of(host)
        now = self._clock.seconds()
        is_due = now - entry.looked_up_at >= (RETRY_S if entry.is_suspect else FRESH_S)
        if is_due and not entry.is_resolving:
            self._look_up(host, entry)
        if entry.addresses:
            return succeed(list(entry.addresses))
        if not entry.is_resolving:
            return fail(PeerUnreachable(f"{host}: {entry.failure}"))
        # A cancelled Deferred stays in the list; lookup_ended() skips it.
        waiting: Deferred[list[str]] = Deferred(lambda _: None)
        entry.waiting.append(waiting)
        return waiting

    def worked(self, host: str, address: str) -> None:
        """Record that a host's address accepted a connection, so it is tried first."""
        entry = self._hosts.get(host)
        if entry is not None and address in entry.addresses:
            entry.addresses.remove(address)
            entry.addresses.insert(0, address)

    def failed(self, host: str, address: str | None = None) -> None:
        """
        Resolve a host name again soon, because an address did not work.

        :param address: the address that could not be connected to; it comes last from
            now on.
        """
        entry = self._hosts.get(host)
        if entry is None:
            return
        entry.is_suspect = True
        if address in entry.addresses:
            entry.addresses.remove(address)
            entry.addresses.append(address)

    def _entry_of(self, host: str) -> _Host:
        entry = self._hosts.pop(host, None) or _Host()
        if len(self._hosts) >= HOSTS_MAX:
            unused = [
                name for name, other in self._hosts.items() if not other.is_resolving
            ]
            for name in unused[:1]:
                del self._hosts[name]
        # Insert it again, so that the dict is in the order of last use.
        self._hosts[host] = entry
        return entry

    def _look_up(self, host: str, entry: _Host) -> None:
        if self._lookup_count >= LOOKUPS_MAX:
            entry.failure = "too many name lookups in progress"
            return
        entry.is_resolving = True
        self._lookup_count += 1

        def lookup_ended(result: list[str] | Failure) -> None:
            self._lookup_count -= 1
            entry.is_resolving = False
            entry.looked_up_at = self._clock.seconds()
            # After a failed lookup the next one is due in RETRY_S, too.
            entry.is_suspect = isinstance(result, Failure) or not result
            waiting, entry.waiting = entry.waiting, []
            if isinstance(result, Failure):
                entry.failure = f"name lookup failed: {result.getErrorMessage()}"
            elif result:
                # The address in use stays first if the name still resolves to it.
                used = entry.addresses[:1]
                entry.addresses = sorted(result, key=lambda address: [address] != used)
            for deferred in waiting:
                if deferred.called:
                    continue
                if entry.addresses:
                    deferred.callback(list(entry.addresses))
                else:
                    deferred.errback(PeerUnreachable(f"{host}: {entry.failure}"))

        self._lookup(host).addBoth(lookup_ended)


def thread_lookup(reactor: IReactorFromThreads) -> Lookup:
    """
    Return a lookup that asks the operating system, on a new thread for each name.

    They are daemon threads, so the process can exit while a lookup hangs.
    """

    def look_up(host: str) -> Deferred[list[str]]:
        lookup: Deferred[list[str]] = Deferred()

        def ask() -> None:
            try:
                entries = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
            except (OSError, UnicodeError):
                reactor.callFromThread(lookup.errback, Failure())
                return
            addresses = list(dict.fromkeys(str(entry[4][0]) for entry in entries))
            reactor.callFromThread(lookup.callback, addresses)

        try:
            threading.Thread(target=ask, name=f"lookup of {host}", daemon=True).start()
        except RuntimeError:
            return fail(Failure())
        return lookup

    return look_up


def reactor_lookup(reactor: IReactorPluggableNameResolver) -> Lookup:
    """Return a lookup by the reactor's resolver; a shop needs one name at a time."""

    def look_up(host: str) -> Deferred[list[str]]:
        reactor.nameResolver.resolveHostName(found := _Resolution(), host, 0)
        return found.complete

    return look_up


@implementer(IResolutionReceiver)
class _Resolution:
    def __init__(self) -> None:
        self._addresses: dict[str, None] = {}
        self.complete: Deferred[list[str]] = Deferred()

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        """Do nothing, since a lookup is never cancelled."""

    def addressResolved(self, address: IAddress) -> None:
        if isinstance(address, IPv4Address | IPv6Address):
            self._addresses[address.host] = None

    def resolutionComplete(self) -> None:
        self.complete.callback([*self._addresses])


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
