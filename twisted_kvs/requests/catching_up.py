"""
Keeps Redis commands from running on a store that lacks data, while that can be helped.

An HTTP answer of a node that has not caught up is flagged as stale.  A Redis reply has
no flag, so its client would take nil for the truth (R15).  The router tries such a
command again, until a replica with the data runs it or this node reaches none any more.
"""

from __future__ import annotations

from twisted_kvs.core.errors import NotServing
from twisted_kvs.core.messages.requests import Operation
from twisted_kvs.replication.standing import OwnStanding

from .request import KeyRequest

_BLIND = frozenset({b"set", b"setex", b"psetex", b"mset"})
"""Commands whose effect and reply do not depend on the store, without a condition."""


class Postponed(NotServing):
    """This node lacks data that it can still get, so the request must wait."""


def check_caught_up(standing: OwnStanding, request: KeyRequest) -> None:
    """
    Check that a request may run on the store of this node.

    :raises Postponed: if not.  A forwarded request may be of a Redis client, too.
    """
    if (
        (request.waits or request.asker_left is not None)
        and standing.reaches_missing_data
        and _shows_store(request)
    ):
        raise Postponed("this node has not caught up with the others; try again")


def _shows_store(request: KeyRequest) -> bool:
    """Return whether a request is a page of keys, or has commands that use values."""
    return request.operation is Operation.KEYS or any(
        name.lower() not in _BLIND
        for step in request.options.steps
        for name, _, _ in step.commands
    )
