"""The client-side cache of redis-py."""

from common import OTHER_URL, URL, eventually
from redis import Redis
from redis.cache import CacheConfig

reader = Redis.from_url(URL, protocol=3, cache_config=CacheConfig())
writer = Redis.from_url(OTHER_URL)

writer.set("price", 1)
assert reader.get("price") == reader.get("price") == b"1"
assert reader.get_cache().size == 1
writer.set("price", 2)
eventually(lambda: reader.get("price") == b"2")
writer.delete("price")
eventually(lambda: reader.get("price") is None)

writer.hset("cart", mapping={"tea": 1, "voucher": 5})
assert reader.hgetall("cart") == {b"tea": b"1", b"voucher": b"5"}
writer.hexpire("cart", 1, "voucher")
eventually(lambda: reader.hgetall("cart") == {b"tea": b"1"})
