"""
Answers the Redis commands that concern all shards: CLUSTER, PUBLISH and PUBSUB.

Rule: G7, Redis Cluster.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable

from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.peer import CountSubscribers
from twisted_kvs.node_api import NodeApi
from twisted_kvs.requests.session_past import SessionPast
from twisted_kvs.slots import WHOLE

from .master import Address, Master

Shard = dict[Name, Address]
"""The nodes that a client may use for the slots of one group, the master first."""


class Shards:
    """
    Describes the cluster's shards to Redis clients, and reaches all subscribers.

    This class is for a cluster without groups, which is one shard; ``groups/shards.py``
    extends it to several.
    """

    slot_range = WHOLE
    """The slots of this process."""

    def __init__(self, node: NodeApi, master: Master, session: SessionPast) -> None:
        self.node, self.master, self._session = node, master, session

    async def describe(self, reached: Address) -> list[Shard]:
        """
        Return the nodes of each group, in the order of the groups.

        :param reached: the local address of the client's connection.
        """
        return [await self.master.shard(reached)]

    def publish(self, channel: bytes, text: bytes) -> Awaitable[int]:
        """Publish a message to the subscribers at all nodes; return their number."""
        return self.node.pubsub.publish(channel, text, self._session.payload)

    async def count(self, question: CountSubscribers) -> Counter[bytes]:
        """Count the subscribers at all nodes, by channel or pattern."""
        return await self.node.pubsub.count(question)

    async def spread_libraries(self) -> None:
        """Copy the libraries of FUNCTION LOAD to the other groups, if there are any."""
