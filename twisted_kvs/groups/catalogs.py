"""
Copies the libraries of Redis functions from one group of a machine to the others.

Each group runs the functions for its own keys, so each needs all libraries.

Rule: R61, functions.
"""

from __future__ import annotations

from typing import Any

from twisted_kvs.commands.command import Command
from twisted_kvs.commands.replies import Reply, only_reply
from twisted_kvs.commands.table import CATALOG, MERGE
from twisted_kvs.core.errors import KVSError, Unanswered
from twisted_kvs.node_api import NodeApi

from .connections import GroupConnections, Procedure

# The time limit outlasts a failover.
_MERGE: Procedure[str, None] = Procedure("merge", str, None, limit_s=15)


def serve_catalog(connections: GroupConnections, node: NodeApi) -> None:
    """Let all processes add function libraries to this group."""

    async def merge(records: str) -> None:
        await _run(node, MERGE, records)

    connections.serve(_MERGE, merge)


async def spread_libraries(connections: GroupConnections, node: NodeApi) -> None:
    """Merge all function libraries of this group into those of every group."""
    try:
        records = await _run(node, CATALOG)
        assert isinstance(records, bytes), records
        await connections.call_all(_MERGE, records.decode())
    except KVSError as error:
        raise Unanswered(
            f"some groups may lack this change of functions, so send it again: {error}"
        ) from None


async def _run(node: NodeApi, command: Command[Any, Any], *words: str) -> Reply:
    site = node.members.sites.deciding
    # After a failover, the next primary may have to pull the change first.
    [outcome] = await node.node_steps.run(command, [[*words]], site=site, recent=True)
    return only_reply(outcome)
