"""
Holds back Redis requests at a node that has not caught up.

A replica starts with an empty disk, and gets ``GET a`` before the data of its peers.
It would reply that the key is absent.  So the request is postponed, and routed again.

Rule: R15, roles.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted_kvs.commands.command import Trait
from twisted_kvs.commands.table import traits_of
from twisted_kvs.core.messages.requests import Operation
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.requests.request import KeyRequest, Postponed
from twisted_kvs.runtime.environment import Runtime


@dataclass(eq=False, repr=False)
class CatchUpCheck:
    """Checks each routed request that ends at this node, before it uses the store."""

    runtime: Runtime
    standing: OwnStanding

    def check(self, request: KeyRequest) -> None:
        """
        Check that a request may run on this store, which may not have caught up.

        A node that has not caught up marks its HTTP answers as stale.  A Redis reply
        cannot carry such a mark, so its client would believe that a key is absent.

        :raises Postponed: if a Redis request would use data that this node lacks and
            can still get.  Any forwarded request may come from a Redis client.
        """
        if (
            not self.standing.serves
            and (request.waits or request.is_forwarded)
            and (self.standing.reaches_newer_data or _has_just_stalled(self.runtime))
            and _depends_on_store(request)
        ):
            raise Postponed("this node has not caught up with the others; try again")


def _has_just_stalled(runtime: Runtime) -> bool:
    """Whether peers may seem dead only because this node has not read its sockets."""
    return runtime.now() - runtime.stalls.last() < runtime.settings.probe_s


def _depends_on_store(request: KeyRequest) -> bool:
    """
    Return whether a request's result depends on stored data: it lists keys, or has
    Redis commands other than blind writes, such as a plain ``SET``.
    """
    return request.operation is Operation.KEYS or any(
        Trait.BLIND not in traits_of(name)
        for step in request.options.steps
        for name, _, _ in step.commands
    )
