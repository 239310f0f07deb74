"""
Keeps Redis commands from running on a store that lacks data, as long as this node can
reach a node that has the data.

An HTTP answer of a node that has not caught up is marked as stale.  A Redis reply has
no such mark, so its client would take nil for the truth (R15).  The router retries such
a command until a replica with the data runs it, or this node reaches none any more.
"""

from __future__ import annotations

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.commands.command import Trait
from twisted_kvs.commands.table import traits_of
from twisted_kvs.core.errors import NotServing
from twisted_kvs.core.messages.requests import Operation
from twisted_kvs.replication.catch_up_state import OwnStanding
from twisted_kvs.requests.request import KeyRequest


class Postponed(NotServing):
    """
    This node has not caught up but can still get the missing data, so a Redis request
    must wait and be retried.
    """


def check_caught_up(
    runtime: Runtime, standing: OwnStanding, request: KeyRequest
) -> None:
    """
    Check that a request may run on this node's store, which may not have caught up.

    :raises Postponed: if a Redis request would use data that this node lacks and can
        still get.  Any forwarded request counts, as it may come from a Redis client.
    """
    if (
        (request.waits or request.asker_left is not None)
        and not standing.serves
        and (standing.reaches_missing_data or _has_just_stalled(runtime))
        and _shows_store(request)
    ):
        raise Postponed("this node has not caught up with the others; try again")


def _has_just_stalled(runtime: Runtime) -> bool:
    """Whether peers may seem dead only because this node has not read its sockets."""
    return runtime.now() - runtime.stalls.last() < runtime.settings.probe_s


def _shows_store(request: KeyRequest) -> bool:
    """
    Return whether a request's result depends on stored data: it lists keys, or has
    Redis commands other than blind writes.
    """
    return request.operation is Operation.KEYS or any(
        Trait.BLIND not in traits_of(name)
        for step in request.options.steps
        for name, _, _ in step.commands
    )
