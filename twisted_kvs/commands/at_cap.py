"""How each Redis command behaves under the cap on a node's data size (R45)."""

from __future__ import annotations

RUN_AT_CAP = {
    *("del", "unlink", "getdel", "getex", "rename", "renamenx", "move"),
    *("expire", "pexpire", "expireat", "pexpireat", "persist"),
    *("hdel", "srem", "spop", "smove", "zrem"),
    *("zpopmin", "zpopmax", "zmpop", "bzpopmin", "bzpopmax", "bzmpop"),
    *("zremrangebyrank", "zremrangebyscore", "zremrangebylex"),
    *("lpop", "rpop", "lmpop", "lrem", "ltrim", "lmove", "rpoplpush"),
    *("blpop", "brpop", "blmpop", "blmove", "brpoplpush"),
    *("xtrim", "xdel", "kvs.confirm", "kvs.restore", "kvs.serve"),
    *("eval", "evalsha", "publish"),
}
"""The writing Redis commands that still run when a node has reached the cap on its data
size, because they add no data.  A script's commands are checked one by one."""
INSPECTIONS = {
    *("exists", "type", "object", "memory", "watch"),
    *("ttl", "pttl", "expiretime", "pexpiretime"),
}
"""The commands that do not count as a use of a key for LRU, as in Redis: tools send
them for all keys."""
