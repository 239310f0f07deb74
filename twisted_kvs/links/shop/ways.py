"""
Keeps a shop in reach if only one of a new address and a new CA is right.

A way is a URL of head office with the CA for its certificate.  At first a shop trusts
the ways of its link's file.  Head office names the wanted ones in a ``Route``, and each
must prove that it leads to the same cluster (``router.py``).

An operator announces a new CA, and mistypes the address in the same command.  Weeks
later the certificates change::

    trusted   office.test, old CA    the certificate is refused
    wanted    other.test,  new CA    no node is there
    mixed     office.test, new CA    works

With only the first two ways, the shop could never hear a correction.  So a shop that is
cut off also probes the mixed ways: old addresses with the new CA, and new addresses
with the old CA.

``ProvingRouter`` calls ``to_probe`` and ``after_proof``.  The case is
``test_new_ca_and_a_wrong_address`` in ``links/test_routes.py``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from twisted_kvs.links.calls.reports import Route

WAYS_MAX = 200
"""Twice the addresses of a file.  Only mixed ways can add up to more."""


class Way(NamedTuple):
    """One address of head office, and the certificates to trust there."""

    url: str
    ca: str
    """Empty for the CAs of the system, and without TLS."""

    @property
    def is_secure(self) -> bool:
        return self.url.startswith("https:")


def ways_of(*routes: Route) -> list[Way]:
    """Return each way of some routes once."""
    ways = [Way(url, route.ca) for route in routes for url in route.office]
    return [*dict.fromkeys(one if one.is_secure else Way(one.url, "") for one in ways)]


def routes_of(ways: Sequence[Way]) -> tuple[Route, ...]:
    """Return one route for each CA of some ways; a CA may have 32 KiB."""
    cas = dict.fromkeys(one.ca for one in ways)
    return tuple(Route(tuple(w.url for w in ways if w.ca == ca), ca) for ca in cas)


def updated(old: Route, new: Route) -> Route:
    """Return a route with those parts of the old one that the new one leaves empty."""
    return Route(new.office or old.office, new.ca or old.ca)


def is_downgrade(way: Way, trusted: Sequence[Way]) -> bool:
    """Whether a new way would show the access token that TLS has hidden so far."""
    return not (way.is_secure or way in trusted) and any(w.is_secure for w in trusted)


def unproven(wanted: Route, trusted: Sequence[Way]) -> list[Way]:
    """
    Return the wanted ways that need a proof.

    While the shop trusts ways that are not wanted, even a trusted way needs a proof.
    It may be dead, and the shop must not give up the others for it.
    """
    ways = ways_of(wanted)
    has_moved = {*trusted} <= {*ways}
    return [one for one in ways if not (has_moved and one in trusted)]


def to_probe(wanted: Route, trusted: Sequence[Way], *, is_cut: bool) -> list[Way]:
    """Return the ways whose proof the shop would accept."""
    ways = unproven(wanted, trusted)
    if is_cut and not {*trusted} <= {*ways_of(wanted)}:
        for old in routes_of([one for one in trusted if one.is_secure]):
            mixed = ways_of(Route(old.office, wanted.ca), Route(wanted.office, old.ca))
            ways += [one for one in mixed if one not in trusted and one not in ways]
    return [one for one in ways if not is_downgrade(one, trusted)]


def after_proof(way: Way, wanted: Route, trusted: Sequence[Way]) -> list[Way]:
    """Return the trusted ways after a proof; only a wanted way ends the old ones."""
    ways = ways_of(wanted)
    kept = [one for one in trusted if one in ways] if way in ways else trusted
    return [*dict.fromkeys([way, *kept])][:WAYS_MAX]
