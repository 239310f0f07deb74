"""
Builds the two HTTP ports of a group's process: its own and the public one.

Rule: G2, groups.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from twisted.internet.defer import Deferred

from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.keys.databases import in_words
from twisted_kvs.core.messages.exports import ExportOptions
from twisted_kvs.core.messages.requests import WatchOptions
from twisted_kvs.node_api import NodeApi
from twisted_kvs.slots import slot_of_key
from twisted_kvs.web.api import Answer, Stream
from twisted_kvs.web.messages.feed import LINES
from twisted_kvs.web.port.http_port import HttpPort
from twisted_kvs.web.port.request import HttpRequest

from .catalogs import serve_catalog
from .connections import GroupConnections
from .exports import GroupExports, MergedExport
from .feeds import GroupFeeds, MergedFeed
from .lists import AllGroups, serve_lists
from .machine_api import machine_operations
from .parts import GroupParts
from .relay import relay_commands, serve_relayed
from .router import GroupRouter

GROUPS_HEADER = "KVS-Groups"
"""A header of every answer: the number of groups, the name of the machine and, at a
group's own port, the number of that group."""


class ConnectedGroups(NamedTuple):
    """Gives the HTTP API access to the keys and feeds of the machine's other groups."""

    connections: GroupConnections
    parts: GroupParts

    def pass_on(
        self, request: HttpRequest, keys: Iterable[str]
    ) -> Deferred[Answer] | None:
        """Relay a request to the group that owns the keys; None if this group does."""
        slots = {slot_of_key(key): key for key in keys}
        if len(slots) > 1:
            one, other, *_ = map(in_words, slots.values())
            raise BadRequest(
                f"{one} and {other} have different slots; with groups, keys that are "
                "written together need the same tag, as {user1} in {user1}:name"
            )
        slot_range = self.connections.slot_range
        owner = slot_range.owner(min(slots, default=slot_range.slots[0]))
        if owner == slot_range.number:
            return None
        return relay_commands(self.connections, owner, request)

    def all_keys(
        self, tokens: Sequence[str], client_left: Callable[[], bool] = lambda: False
    ) -> AllGroups:
        """:param tokens: the encoded causal payloads that the client has sent."""
        return AllGroups(self.connections, self.parts, tokens, client_left)

    async def watch(
        self, watch_options: WatchOptions, tokens: Sequence[str], *, ends: bool
    ) -> Stream:
        feed = MergedFeed(
            self.connections, self.parts, watch_options, tokens=tokens, ends=ends
        )
        await feed.begin()
        return Stream(feed, LINES)

    async def export(self, options: ExportOptions, tokens: Sequence[str]) -> Stream:
        return await MergedExport(self.connections, self.parts).open(options, tokens)


def make_ports(
    node: NodeApi, port: HttpPort, connections: GroupConnections
) -> tuple[HttpPort, HttpPort]:
    """
    Return the factories of the group's port and the public port; also register this
    group's procedures for the other groups.

    :param port: the HTTP port with this group's routes.  Its API reaches the other
        groups through ``ConnectedGroups``.
    """
    serve_relayed(connections, port)
    serve_lists(connections, node)
    serve_catalog(connections, node)
    GroupFeeds(connections, node)
    GroupExports(connections, node)
    router = GroupRouter(connections, port.match, machine_operations(connections))
    number, groups = connections.slot_range
    header_line = f"{GROUPS_HEADER}: {groups}; {node.me}"
    own = port.with_routes(router.match_own, f"{header_line}; {number}\r\n")
    return own, port.with_routes(router.match_public, f"{header_line}\r\n")
