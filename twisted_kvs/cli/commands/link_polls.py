"""Reads the status of some links, once or until they have done something."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection

from twisted_kvs.cli.admin.link_table import Fields
from twisted_kvs.cli.client_options import BadInput
from twisted_kvs.client import Client
from twisted_kvs.runtime import clock

POLL_S, POLL_PER_LINK_S = 1.0, 0.01
"""
The pause between two polls of the links, and its increase for each link: the node
reads all links for each poll.
"""


def links_named(client: Client, names: Collection[str]) -> list[Fields]:
    """Return the links with these names; without names, all."""
    links, wanted = client.ask("GET", "/kvs/links")["links"], {*names}
    if unknown := wanted - {one["name"] for one in links}:
        raise BadInput(f"there is no link {min(unknown)!r}; see kvs link ls")
    return [one for one in links if one["name"] in wanted or not wanted]


def poll(
    client: Client, names: set[str], is_busy: Callable[[Fields], bool], limit_s: float
) -> list[Fields]:
    """Return the links with these names when none is busy, or after ``limit_s``."""
    until = clock.seconds() + limit_s
    while True:
        links = [one for one in links_named(client, ()) if one["name"] in names]
        if not any(map(is_busy, links)) or (left_s := until - clock.seconds()) <= 0:
            return links
        time.sleep(min(POLL_S + POLL_PER_LINK_S * len(links), left_s))
