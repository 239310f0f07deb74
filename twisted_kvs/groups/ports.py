"""Puts together the two HTTP ports of a process that has siblings (G2)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from twisted.internet.defer import Deferred

from twisted_kvs.core.databases import in_words
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.messages.requests import Following
from twisted_kvs.node import Node
from twisted_kvs.slots import slot_of_key
from twisted_kvs.web.api import Answer, Stream
from twisted_kvs.web.feed import LINES
from twisted_kvs.web.port.request import HttpRequest
from twisted_kvs.web.port.site import Site

from .feeds import GroupFeeds, MergedFeed
from .links import Links
from .lists import AllGroups, serve_lists
from .machine_api import machine_operations
from .parts import GroupParts
from .relay import LONG_HTTP, relay, serve_relayed
from .router import Front

GROUPS_HEADER = "KVS-Groups"
"""Of every answer: number of groups, name of the machine, group of an own port."""


class LinkedSiblings(NamedTuple):
    """The ``Siblings`` of a process."""

    links: Links
    parts: GroupParts

    def pass_on(
        self, request: HttpRequest, keys: Iterable[str]
    ) -> Deferred[Answer] | None:
        slots = {slot_of_key(key): key for key in keys}
        if len(slots) > 1:
            one, other, *_ = map(in_words, slots.values())
            raise BadRequest(
                f"{one} and {other} have different slots; with groups, keys that are "
                "written together need the same tag, as {user1} in {user1}:name"
            )
        share = self.links.share
        owner = share.owner(min(slots, default=share.slots[0]))
        if owner == share.number:
            return None
        return relay(self.links, owner, request, LONG_HTTP)

    def all_keys(
        self, tokens: Sequence[str], client_left: Callable[[], bool] = bool
    ) -> AllGroups:
        return AllGroups(self.links, self.parts, tokens, client_left)

    async def watch(
        self, following: Following, tokens: Sequence[str], *, ends: bool
    ) -> Stream:
        feed = MergedFeed(self.links, self.parts, following, tokens=tokens, ends=ends)
        await feed.begin()
        return Stream(feed, LINES)


def make_ports(node: Node, site: Site, links: Links) -> tuple[Site, Site]:
    """
    Return the sites for the port of the group and for the public port.

    :param site: has the routes of this group, with ``LinkedSiblings``.
    """
    serve_relayed(links, site)
    serve_lists(links, node)
    GroupFeeds(links, node)
    front = Front(links, site.match, machine_operations(links))
    line = f"{GROUPS_HEADER}: {links.share.groups}; {node.me}"
    own = site.beside(front.match_own, f"{line}; {links.share.number}\r\n")
    return own, site.beside(front.match_public, f"{line}\r\n")
