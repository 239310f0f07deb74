"""
Routes HTTP requests at a machine with several groups.

Both HTTP ports of a group's process answer for all keys.  The routes for operators
answer for the whole machine at the public port, and for one group at that group's own
port.

Rule: G2, groups.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TypeAlias

from twisted.internet.defer import Deferred

from twisted_kvs.core.keys.validation import RESERVED
from twisted_kvs.slots import slot_of_key
from twisted_kvs.web.api import Answer
from twisted_kvs.web.port.request import HttpRequest, Match, Route

from .connections import GroupConnections
from .relay import relay

MachineOperations: TypeAlias = Mapping[bytes, Callable[[HttpRequest], Deferred[Answer]]]
"""The HTTP operations that answer for the whole machine, by path."""


class GroupRouter:
    """Routes an HTTP request to this group, to the group of its key, or to all."""

    def __init__(
        self, connections: GroupConnections, match: Match, operations: MachineOperations
    ) -> None:
        """:param match: finds the routes of this group."""
        self._slot_range = connections.slot_range
        self._match, self._machine_operations = match, operations
        self._relays = [partial(relay, connections, n) for n in connections.groups]

    def match_own(self, request: HttpRequest) -> Route:
        """Return the route of a request at the group's own port."""
        route, key = self._match(request), request.key
        if key and key not in RESERVED:
            owner = self._slot_range.owner(slot_of_key(key))
            if owner != self._slot_range.number:
                return Route(self._relays[owner], *route[1:])
        return route

    def match_public(self, request: HttpRequest) -> Route:
        """Return the route of a request at the public port."""
        route = self.match_own(request)
        # Use the decoded reserved name: a client may have escaped some letters.
        path = request.path
        if request.key in RESERVED:
            path = b"/kv-store/" + request.key.encode()
        operation = self._machine_operations.get(path)
        return route if operation is None else route._replace(operation=operation)
