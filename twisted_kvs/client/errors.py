"""Errors of the clients themselves: none of them comes from a node."""

from __future__ import annotations

from twisted_kvs.core.errors import KVSError, Unanswered


class NoNodeReached(KVSError):
    """No node answers.  Nothing was changed."""

    code = "no_node_reached"
    status = 503


class NoReplicaReached(NoNodeReached):
    """
    The nodes that answer may lack data, so a value may exist or have more items, or a
    list may have more keys.  Nothing was changed.
    """

    code = "no_replica_reached"


class BadAnswer(KVSError):
    """The server that answers is not a node of this store."""

    code = "bad_answer"
    status = 502


class NoNode(NoNodeReached, BadAnswer):
    """Another program answers, such as a gateway.  Nothing was changed."""

    code = "no_node"
    status = 502


class GatewayFailed(Unanswered, BadAnswer):
    """A gateway answers that it failed; it may have let the write through to a node."""
