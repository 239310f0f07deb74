"""The cluster clients of redis (redis-py) and valkey-glide, given one node of three."""

import asyncio
import os

from common import URL
from glide import (
    ClusterBatch,
    ClusterScanCursor,
    GlideClusterClient,
    GlideClusterClientConfiguration,
    NodeAddress,
    ReadFrom,
    Script,
)
from redis import RedisCluster
from redis.cluster import LoadBalancingStrategy

SHARDS = int(os.environ.get("SHARDS", "1"))

client = RedisCluster.from_url(URL)
assert (len(client.get_primaries()), len(client.get_replicas())) == (SHARDS, 2 * SHARDS)
assert len(client.cluster_nodes()) == 3 * SHARDS
assert [len(shard["nodes"]) for shard in client.cluster_shards()] == [3] * SHARDS
assert client.cluster_keyslot("{a}b") == client.keyslot("a")
assert client.mset_nonatomic({"a": 1, "b": 2}) == [True, True]
assert client.pipeline().incr("a").get("b").execute() == [2, b"2"]
with client.pipeline(transaction=True) as pipeline:
    pipeline.watch("a")
    pipeline.multi()
    assert pipeline.incr("a").incr("{a}b").execute() == [3, 1]
with client.lock("lock", timeout=60):
    assert not client.lock("lock").acquire(blocking=False)
assert client.zadd("{z}1", {"m": 1}) == client.zunionstore("{z}2", ["{z}1"]) == 1
assert client.zunion(["{z}1", "{z}2"]) == [b"m"]
assert client.object("encoding", "b") == b"int"
assert client.memory_usage("b") > 0
assert len(list(client.scan_iter())) == client.dbsize(target_nodes="primaries") == 5
with client.pubsub() as subscriber:
    subscriber.subscribe("news")
    assert subscriber.get_message(timeout=60)["type"] == "subscribe"
    for node in client.get_nodes():
        client.publish("news", node.name, target_nodes=node)
        assert subscriber.get_message(timeout=60)["data"] == node.name.encode()
name = client.script_load("return redis.call('EXISTS', KEYS[1])")
assert [client.evalsha(name, 1, key) for key in "ab"] == [1, 1]
spread = LoadBalancingStrategy.ROUND_ROBIN_REPLICAS
reader = RedisCluster.from_url(URL, load_balancing_strategy=spread)
assert [reader.get("b") for _ in range(4)] == [b"2"] * 4
assert client.flushall()


async def _use_glide(read_from):
    host, port = os.environ["REDIS"].split(":")
    nodes = [NodeAddress(host, int(port))]
    client = await GlideClusterClient.create(
        GlideClusterClientConfiguration(
            nodes, read_from=read_from, request_timeout=60_000
        )
    )
    assert await client.mset({"a": "1", "b": "2"}) == "OK"
    batch = ClusterBatch(is_atomic=True).incr("a").get("a")
    assert await client.exec(batch, raise_on_error=True) == [2, b"2"]
    script = Script("return redis.call('INCR', KEYS[1])")
    assert await client.invoke_script(script, keys=["b"]) == 3
    if read_from is ReadFrom.PRIMARY:
        assert await client.mget(["a", "b"]) == [b"2", b"3"]
        cursor, keys = ClusterScanCursor(), []
        while not cursor.is_finished():
            cursor, found = await client.scan(cursor)
            keys += found
        assert sorted(keys) == [b"a", b"b"], keys
    else:
        assert await client.get("a") in (None, b"1", b"2")
    assert await client.flushall() == "OK"
    await client.close()


for read_from in ReadFrom.PRIMARY, ReadFrom.PREFER_REPLICA:
    asyncio.run(_use_glide(read_from))
