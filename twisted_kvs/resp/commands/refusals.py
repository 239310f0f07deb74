"""The commands of Redis that this store does not have, and why."""

from __future__ import annotations

from twisted_kvs.commands.args import quoted
from twisted_kvs.commands.replies import RedisError

_COUNTERS = (
    "two nodes could accept it during a partition, and one change would be lost; read "
    "the value and write it with WATCH, MULTI and EXEC"
)
_TYPES = "all values are strings; store the whole value with SET, for example as JSON"
_SCRIPTS = "nodes run no scripts; use WATCH, MULTI and EXEC"
_CHANNELS = "there are no shards; use PUBLISH and SUBSCRIBE"
_OPERATORS = "use the options of the node, and the command kvs"
_GROUPS = {
    _COUNTERS: (
        b"INCR DECR INCRBY DECRBY INCRBYFLOAT APPEND SETRANGE SETBIT GETBIT BITCOUNT "
        b"BITPOS BITOP BITFIELD BITFIELD_RO PFADD PFCOUNT PFMERGE"
    ),
    _TYPES: (
        b"LPUSH RPUSH LPUSHX RPUSHX LPOP RPOP LLEN LRANGE BLPOP BRPOP LREM LTRIM "
        b"LINDEX LSET LINSERT LPOS LMOVE BLMOVE RPOPLPUSH BRPOPLPUSH LMPOP BLMPOP "
        b"SADD SREM SMEMBERS SISMEMBER SMISMEMBER SCARD SPOP SRANDMEMBER SMOVE "
        b"SINTER SUNION SDIFF SINTERSTORE SUNIONSTORE SDIFFSTORE SINTERCARD SSCAN "
        b"HSET HSETNX HGET HMSET HMGET HGETALL HDEL HEXISTS HINCRBY HINCRBYFLOAT "
        b"HKEYS HVALS HLEN HSTRLEN HSCAN HRANDFIELD HEXPIRE HTTL ZADD ZREM ZRANGE "
        b"ZRANGESTORE ZSCORE ZMSCORE ZCARD ZCOUNT ZINCRBY ZRANK ZREVRANK "
        b"ZRANGEBYSCORE ZRANGEBYLEX ZREVRANGE ZREVRANGEBYSCORE ZREMRANGEBYSCORE "
        b"ZREMRANGEBYRANK ZPOPMIN ZPOPMAX BZPOPMIN BZPOPMAX ZUNION ZINTER ZDIFF "
        b"ZUNIONSTORE ZINTERSTORE ZSCAN XADD XREAD XREADGROUP XRANGE XREVRANGE XLEN "
        b"XDEL XTRIM XACK XGROUP XCLAIM XAUTOCLAIM XPENDING XINFO GEOADD GEOPOS "
        b"GEODIST GEOSEARCH GEORADIUS SORT SORT_RO LCS OBJECT DUMP RESTORE"
    ),
    _SCRIPTS: b"EVAL EVALSHA EVAL_RO EVALSHA_RO SCRIPT FUNCTION FCALL FCALL_RO MODULE",
    _CHANNELS: b"SPUBLISH SSUBSCRIBE SUNSUBSCRIBE",
    _OPERATORS: (
        b"SAVE BGSAVE BGREWRITEAOF LASTSAVE SHUTDOWN REPLICAOF SLAVEOF FAILOVER "
        b"PSYNC SYNC REPLCONF CLUSTER ACL DEBUG MEMORY SWAPDB MOVE "
        b"MIGRATE MONITOR"
    ),
}
REASONS = {name: why for why, names in _GROUPS.items() for name in names.split()}


def unknown(args: list[bytes]) -> RedisError:
    """Return the error for a command that is not in the table."""
    name, *rest = args
    if why := REASONS.get(name.upper()):
        return RedisError(f"ERR {name.upper().decode()} is not supported: {why}")
    shown = ""
    for word in rest:
        if len(shown) < 128:
            shown += f"'{quoted(word[: 128 - len(shown)])}' "
    return RedisError(
        f"ERR unknown command '{quoted(name)}', with args beginning with: {shown}"
    )
