"""
Asks the primary how many more bytes a link may write, and what each shop keeps.

Only the primary has these counts.  A question travels to it as a write request that
writes nothing, and ``requests/write/owner_writes.py`` answers it there.  So it is
routed and retried as the writes are, also during a failover.

Rule: R45, eviction.
"""

from __future__ import annotations

from msgspec.msgpack import decode
from msgspec.structs import replace

from twisted_kvs.core.keys.link_rules import RECORDS
from twisted_kvs.core.messages.options import OwnerOptions, Placement, RequestOptions
from twisted_kvs.core.messages.quotas import Quota, QuotaUsage, UsageQuestion
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.core.messages.results import Rejected, WriteOutcome
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.node_api import NodeApi


async def ask_room(node: NodeApi, *, for_mirror: bool) -> float:
    """
    Return by how many bytes a mirror, or another writer, may still grow the data;
    infinite if nothing limits it.
    """
    question = OwnerOptions(leaves_room=for_mirror, asks_room=True)
    return decode(await _ask(node, question), type=float)


async def ask_quota_room(node: NodeApi, quota: Quota) -> float:
    """Return how many bytes the quota of a shop has left."""
    question = OwnerOptions(quota=quota, asks_room=True)
    return decode(await _ask(node, question), type=float)


async def ask_usage(node: NodeApi, question: UsageQuestion) -> list[QuotaUsage]:
    """Return what some shops keep at head office."""
    reply = await _ask(node, OwnerOptions(asks_usage=question))
    return decode(reply, type=list[QuotaUsage])


async def _ask(node: NodeApi, question: OwnerOptions) -> bytes:
    options = RequestOptions(
        placement=Placement(decided=True), owner=replace(question, is_owner=True)
    )
    nothing = (Write(RECORDS, checks_only=True),)
    result = await node.writes.change(
        Operation.BATCH, nothing, EMPTY_PAYLOAD, options, waits=True
    )
    if isinstance(result, Rejected):
        raise result.error
    assert isinstance(result, WriteOutcome), result
    assert result.replies, result
    return result.replies[0]
