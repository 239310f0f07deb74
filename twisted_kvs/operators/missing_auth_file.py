"""
Closes a member that lacks the auth file which the other members have.

Clients of a cluster need tokens.  A third machine is added, and ``KVS_AUTH_FILE`` is
forgotten there::

    node 0    GET card    NOAUTH
    node 2    GET card    "4111": it has copied all keys, and asks for no token

So a node without the file refuses clients if at least half of the peers that it has
heard have one.  But the same state occurs while tokens are added to a running cluster,
one restart after the other.  So a peer that this node has known without the file counts
only after an hour.

``Node.obstacle`` and both ports read ``refusal``.  The cases are in
``operators/test_missing_auth_file.py``.
"""

from __future__ import annotations

import math

from attrs import define
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import NO_AUTH_FILE, Runtime

ROLL_OUT_S = 3600.0
REFUSAL = (
    "the other members ask for access tokens, and this node could not check one; "
    "restart it with their KVS_AUTH_FILE"
)

_log = Logger()


@define(eq=False, repr=False, slots=False)
class MissingAuthFile:
    """Decides whether this node would be a way around the tokens of its cluster."""

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet

    def __attrs_post_init__(self) -> None:
        self.refusal: str | None = None
        """Why this node refuses all clients; None if it serves them."""
        self._open_at: dict[Name, float] = {}
        """When each peer was last known to have no auth file."""

    def beat(self) -> None:
        """Compare this node with its peers; call it in each round."""
        if self._runtime.auth_marks() != NO_AUTH_FILE:
            return
        now, heard, closed = self._runtime.now(), 0, 0
        for peer in self._members.peers:
            if (mark := self._replica_set.of(peer).auth) is None:
                continue
            heard += 1
            if not mark:
                self._open_at[peer] = now
            elif now - self._open_at.get(peer, -math.inf) >= ROLL_OUT_S:
                closed += 1
        # With half of them, two nodes that lack the file do not keep each other open.
        refusal = REFUSAL if closed and 2 * closed >= heard else None
        if refusal and not self.refusal:
            _log.error("refusing all clients: {reason}", reason=refusal)
        self.refusal = refusal
