"""Connects the groups of parts in ``requests/``."""

from __future__ import annotations

from collections.abc import Awaitable

from twisted_kvs.cluster.wiring import ClusterParts
from twisted_kvs.commands.table import SERVE
from twisted_kvs.core.payload import PayloadCodec
from twisted_kvs.eviction.wiring import EvictionParts
from twisted_kvs.lua.process import LuaProcess
from twisted_kvs.metrics import Parts
from twisted_kvs.replication.wiring import ReplicationParts
from twisted_kvs.requests.write.batch_writer import OnMinted

from .local import LocalParts
from .reading import ReadingParts
from .redis import RedisParts
from .routing import RoutingParts
from .writing import WritingParts


class RequestParts(Parts):
    """The parts of ``requests/``, in groups; each group uses only earlier ones."""

    def __init__(
        self,
        cluster: ClusterParts,
        replication: ReplicationParts,
        eviction: EvictionParts,
        *,
        payloads: PayloadCodec,
        lua: LuaProcess,
        on_minted: OnMinted | None,
    ) -> None:
        self.routing = routing = RoutingParts(cluster, replication, payloads=payloads)
        self.local = local = LocalParts(cluster, replication, routing, lua=lua)
        self.reading = reading = ReadingParts(cluster, replication, routing, local)
        self.writing = writing = WritingParts(
            cluster=cluster,
            replication=replication,
            eviction=eviction,
            routing=routing,
            local=local,
            reading=reading,
            serve_blocked=self._serve_blocked,
            on_minted=on_minted,
        )
        self.redis = RedisParts(
            cluster=cluster,
            replication=replication,
            routing=routing,
            local=local,
            reading=reading,
            writing=writing,
        )

    def _serve_blocked(self, site: str, majority: bool) -> Awaitable[object]:
        # The one call upwards: a write wakes blocked clients, and their pops write.
        return self.redis.node_steps.run(SERVE, [[]], site=site, majority=majority)
