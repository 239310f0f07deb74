"""Keeps ``kvs remove`` from taking the last address of head office from a shop."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from twisted_kvs.client import Client
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.links.fleet.addresses import node_at, stranded, why_stranding

from .balancer import read_status
from .fleet_table import addresses_of, shop_names
from .link_table import one_line

LEARNING_S = 45.0
"""A connected shop hears of a new member within 30 s, and then proves its address."""
POLL_S = 2.0


def wait_for_shops(
    client: Client,
    node: str,
    *,
    now: Callable[[], float],
    sleep: Callable[[float], object],
    announce: Callable[[str], object],
) -> None:
    """
    Wait until no shop needs a member.

    :raises BadRequest: if one still does; at once if no such shop is connected.
    """
    until, has_waited = now() + LEARNING_S, False
    while node in (status := read_status(client)).view:
        answer: Any = client.ask("GET", "/kvs/links")
        if not (
            shops := {s["name"]: s for s in answer["links"] if s["end"] == "office"}
        ):
            return
        if "for_all" not in answer:
            announce(
                f"{client.node} is too old to tell whether a shop dials only {node}"
            )
            return
        addresses = {name: addresses_of(one) for name, one in shops.items()}
        if not (names := stranded(addresses, node, status.alive)):
            _warn_of_other_names(addresses, status.view, node, announce)
            return
        if now() >= until or all(shops[name]["state"] == "cut" for name in names):
            advice = "then run this command again, or give them up with --force"
            raise BadRequest(f"{why_stranding(node, names)}; {advice}")
        if not has_waited:
            announce(
                f"waiting until these shops dial another member: {shop_names(names)}"
            )
        has_waited = True
        sleep(POLL_S)


def _warn_of_other_names(
    shops: dict[str, Sequence[str]],
    members: Sequence[str],
    node: str,
    announce: Callable[[str], object],
) -> None:
    own = {url for urls in shops.values() for url in urls if node_at(url) in members}
    if others := {name: urls for name, urls in shops.items() if own.isdisjoint(urls)}:
        urls = sorted({one_line(url) for some in others.values() for url in some})
        announce(
            f"{shop_names([*others])}: no member's own address is dialled, so "
            f"{shop_names(urls)} must lead to another member than {node}"
        )
