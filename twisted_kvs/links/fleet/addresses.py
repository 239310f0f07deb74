"""
Keeps the shops in reach while head office replaces its members.

A shop's file has the addresses of the members of that day::

    the file has        10.0.0.21, 10.0.0.22, 10.0.0.23
    three repairs       replace them by 10.0.0.24, 10.0.0.25, 10.0.0.26

After the third repair the shop reaches no member, and no command can tell it the new
ones.  So head office names its present members to each shop that dials a member's own
address.  The shop proves them like any new address (``shop/router.py``).  Any other
address, such as a balancer's, stays as it is.

A shop's record has nothing of this.  A write of it that no operator has asked for could
undo a removal across a partition, and would make the shop differ after a restore.  Head
office derives the addresses for each report, and puts a tag of them into the id of the
setup.  The shop reports that id, so the tag shows which addresses it has heard:

>>> tagged("5f0c2a9e", ["http://10.0.0.24:8080"])
'5f0c2a9e~2f292678~'

Hearing is not enough: a firewall may block the new member.  So the removal of a member
goes by the addresses that the shop dials, and is refused if it would take the last one.

``Office`` calls ``route_for`` for each report.  ``kvs remove`` and ``update_view`` call
``why_stranding``.  The cases are in ``links/test_members.py``.  See
``docs/reference/links.md#members``.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from twisted_kvs.core.errors import BadName
from twisted_kvs.core.names import parse_name
from twisted_kvs.links.calls.reports import Addresses, Report

from .shops import NOT_STORED, STORED, Shop

NAMED_MAX = 10
"""A refusal names at most so many shops."""
_TAG = re.compile("~[0-9a-f]*~")
_PORTS = {"http": 80, "https": 443}


class Members(NamedTuple):
    """The names of head office's nodes."""

    present: Sequence[str]
    former: Collection[str] = ()

    def has_had(self, url: str) -> bool:
        return (name := node_at(url)) in self.present or name in self.former

    def ignored_by(self, office: Iterable[str]) -> tuple[str, ...]:
        """Return ``Shop.ignored`` for the addresses that an operator gives now."""
        named = {*map(node_at, office)}
        left_out = [one for one in self.present if one not in named]
        return (*left_out, *sorted(named.intersection(self.former)))


@lru_cache(maxsize=1024)  # Each report asks for the same few.
def node_at(url: str) -> str:
    """Return the name that a node with this URL would have; empty if none could."""
    scheme, _, address = url.partition("://")
    has_port = re.search(r":[0-9]+\Z", address)
    try:
        return parse_name(address if has_port else f"{address}:{_PORTS.get(scheme)}")
    except BadName:
        return ""


def tagged(setup_id: str, office: Iterable[str]) -> str:
    """Return the id of a setup with the tag of some addresses."""
    tag = hashlib.sha256(" ".join(sorted(office)).encode()).hexdigest()[:8]
    # The id keeps its beginning and its end, which have its signature.
    return f"{setup_id[:8]}~{tag}~{setup_id[8:]}"


def untagged(setup_id: str) -> str:
    """Return the id of a setup as the shop's record has it."""
    return _TAG.sub("", setup_id)


def given_office(shop: Shop, known: Addresses) -> tuple[str, ...]:
    """Return the addresses from ``kvs link set``, unless the file has newer ones."""
    if shop.office and shop.has_newer_file:
        scheme = shop.office[0].partition(":")[0]
        of_then = {*shop.office, *(f"{scheme}://{one}" for one in shop.ignored)}
        if not of_then.issuperset(known.in_file):
            return ()
    return shop.office


def wanted_office(shop: Shop, known: Addresses, members: Members) -> tuple[str, ...]:
    """Return the addresses that a shop is to dial."""
    given = given_office(shop, known)
    urls, ignored = given or known.in_file, shop.ignored if given else ()
    own = [one for one in urls if members.has_had(one) and node_at(one) not in ignored]
    if not own:
        return urls
    scheme, named = own[0].partition(":")[0], {*map(node_at, urls)}
    kept = [one for one in urls if one not in own or node_at(one) in members.present]
    new = [one for one in members.present if one not in named and one not in ignored]
    names = new if kept or new else members.present
    return (*kept, *(f"{scheme}://{one}" for one in names))


def route_for(
    shop: Shop, known: Addresses, members: Members, reported_id: str
) -> tuple[str, tuple[str, ...]]:
    """Return the id of a shop's setup, and the addresses to send with it, if any."""
    given, wanted = given_office(shop, known), wanted_office(shop, known, members)
    if {*wanted} != {*(given or known.in_file)}:
        return tagged(shop.setup_id, wanted), wanted
    # A shop keeps what it has heard until it hears something else.
    is_exact = not known.is_partial or all(map(members.has_had, wanted))
    if not given and is_exact and reported_id != untagged(reported_id):
        return tagged(shop.setup_id, wanted), wanted
    return shop.setup_id, given


def observed(
    shop: Shop, report: Report, dialled: str, last: Addresses | None, members: Members
) -> Addresses:
    """
    Return what is known of a shop whose report has no room for its addresses.

    :param dialled: the URL at which the report has arrived.
    :param last: what was known before.
    """
    if not (last and report.setup_id):
        last = Addresses((dialled,))
    is_other = not (members.has_had(dialled) or dialled in shop.office)
    known = Addresses((dialled,) if is_other else last.in_file, is_partial=True)
    setup_id, office = route_for(shop, known, members, report.setup_id)
    has_proved = STORED not in report.obstacle and NOT_STORED not in report.obstacle
    if report.setup_id != setup_id or not has_proved:
        # The shop keeps those of its addresses that it is still to dial.
        office = tuple(one for one in last.dialled if one in office)
    trusted = tuple(dict.fromkeys([*office, dialled]))
    return Addresses(known.in_file, trusted, is_partial=True)


def stranded(
    shops: Mapping[str, Sequence[str]], node: str, alive: Collection[str]
) -> list[str]:
    """
    Return the shops that may reach no member after the removal of one.

    :param shops: the addresses of each shop; none if they are not known.
    :param alive: the members that answer.
    """
    left = {*alive} - {node}
    at = {url: node_at(url) for url in {url for one in shops.values() for url in one}}
    found = []
    for shop, urls in shops.items():
        names = {at[one] for one in urls}
        if not names or (node in names and names.isdisjoint(left)):
            found.append(shop)
    return sorted(found)


def why_stranding(node: str, shops: Sequence[str]) -> str:
    """Return the refusal to remove a member that these shops need."""
    more = f" and {len(shops) - NAMED_MAX:,} more" * (len(shops) > NAMED_MAX)
    return (
        f"{node} was not removed: no other running member is known to be among the "
        f"addresses of {', '.join(shops[:NAMED_MAX])}{more}; a shop learns new members "
        "while it is connected, unless it dials another name; see: kvs link ls NAME"
    )
