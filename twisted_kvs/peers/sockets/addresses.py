"""
Resolve and cache the addresses of host names.

Invariants:

* There is at most one lookup per host name at a time.
* Once a name was resolved its addresses can be used without waiting, even if later
  lookups hang or fail.
* Lookups do not use the reactor's thread pool: if DNS is unreachable they would soon
  block all of its threads.
"""

from __future__ import annotations

import ipaddress
import socket
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorFromThreads, IReactorTime
from twisted.python.failure import Failure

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
    """The last one that accepted a connection first, those that failed last, otherwise
    in the resolver's order."""
    looked_up: float = float("-inf")
    """When the last lookup ended, in monotonic seconds."""
    suspect: bool = False
    """Whether the last lookup or an address has failed; the next lookup comes
    sooner."""
    looking: bool = False
    failure: str = "no such host"
    waiting: list[Deferred[list[str]]] = field(default_factory=list)


class AddressBook:
    """A DNS cache for the host names of peers, which prefers addresses that worked."""

    def __init__(self, clock: IReactorTime, *, lookup: Lookup) -> None:
        """:param lookup: resolves names; see ``thread_lookup``."""
        self._clock = clock
        self._lookup = lookup
        self._hosts: dict[str, _Host] = {}
        self._looking = 0

    def find(self, host: str) -> Deferred[list[str]]:
        """
        Return the addresses of a host, the most promising first.

        :returns: fires at once for IP addresses and for names in the cache; fails with
            ``PeerUnreachable`` if the name cannot be resolved.  May be cancelled.
        """
        if _is_ip(host):
            return succeed([host])
        known = self._known(host)
        now = self._clock.seconds()
        due = now - known.looked_up >= (RETRY_S if known.suspect else FRESH_S)
        if due and not known.looking:
            self._look_up(host, known)
        if known.addresses:
            return succeed(list(known.addresses))
        if not known.looking:
            return fail(PeerUnreachable(f"{host}: {known.failure}"))
        # A cancelled Deferred stays in the list; over() skips it.
        waiting: Deferred[list[str]] = Deferred(lambda _: None)
        known.waiting.append(waiting)
        return waiting

    def worked(self, host: str, address: str) -> None:
        """Record that a host's address accepted a connection, so it is tried first."""
        known = self._hosts.get(host)
        if known is not None and address in known.addresses:
            known.addresses.remove(address)
            known.addresses.insert(0, address)

    def failed(self, host: str, address: str | None = None) -> None:
        """
        Resolve a host name again soon, because an address did not work.

        :param address: the one that could not be connected to; it comes last from now
            on.
        """
        known = self._hosts.get(host)
        if known is None:
            return
        known.suspect = True
        if address in known.addresses:
            known.addresses.remove(address)
            known.addresses.append(address)

    def _known(self, host: str) -> _Host:
        known = self._hosts.pop(host, None) or _Host()
        if len(self._hosts) >= HOSTS_MAX:
            unused = [name for name, other in self._hosts.items() if not other.looking]
            for name in unused[:1]:
                del self._hosts[name]
        # Insert it again, so that the dict is in the order of last use.
        self._hosts[host] = known
        return known

    def _look_up(self, host: str, known: _Host) -> None:
        if self._looking >= LOOKUPS_MAX:
            known.failure = "too many name lookups in progress"
            return
        known.looking = True
        self._looking += 1

        def over(found: list[str] | Failure) -> None:
            self._looking -= 1
            known.looking = False
            known.looked_up = self._clock.seconds()
            # After a failed lookup the next one is due in RETRY_S, too.
            known.suspect = isinstance(found, Failure) or not found
            waiting, known.waiting = known.waiting, []
            if isinstance(found, Failure):
                known.failure = f"name lookup failed: {found.getErrorMessage()}"
            elif found:
                # The address in use stays first if the name still resolves to it.
                used = known.addresses[:1]
                known.addresses = sorted(found, key=lambda address: [address] != used)
            for deferred in waiting:
                if deferred.called:
                    continue
                if known.addresses:
                    deferred.callback(list(known.addresses))
                else:
                    deferred.errback(PeerUnreachable(f"{host}: {known.failure}"))

        self._lookup(host).addBoth(over)


def thread_lookup(reactor: IReactorFromThreads) -> Lookup:
    """
    Return a lookup that asks the operating system, on a new thread for each name.

    They are daemon threads, so the process can exit while a lookup hangs.
    """

    def look_up(host: str) -> Deferred[list[str]]:
        found: Deferred[list[str]] = Deferred()

        def ask() -> None:
            try:
                entries = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
            except (OSError, UnicodeError):
                reactor.callFromThread(found.errback, Failure())
                return
            addresses = list(dict.fromkeys(str(entry[4][0]) for entry in entries))
            reactor.callFromThread(found.callback, addresses)

        try:
            threading.Thread(target=ask, name=f"lookup of {host}", daemon=True).start()
        except RuntimeError:
            return fail(Failure())
        return found

    return look_up


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
