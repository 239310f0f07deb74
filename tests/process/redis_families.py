"""The forms of the commands by type of value; ``redis_commands`` fills them."""

from __future__ import annotations

MEMBERS = "|a|b|c|10|\udcff\r\n"

OF_ANY_KIND = (
    "INCR key",
    "HSET key member digits",
    "SADD key member member",
    "ZADD key 0 member",
)
"""They bring values of other kinds into each history."""
_COUNTERS = (
    *["INCR key", "DECR key", "INCRBY key amount", "DECRBY key amount"] * 2,
    "SET key amount set-option?",
    "GET key",
)
# Only fractions that a long double holds exactly, and no large numbers beside them.
_FRACTIONS = (
    *["INCRBYFLOAT key fraction", "HINCRBYFLOAT key member fraction"] * 3,
    "SET key fraction set-option?",
    "HSET key member fraction",
    "HINCRBY key member digits",
    "DECRBY key digits",
    "GET key",
    "HGETALL key",
)
_HASHES = (
    *["HSET key field field*", "HINCRBY key member amount"] * 3,
    *["HDEL key member member*", "HGETALL key"] * 2,
    "HMSET key field field*",
    "HSETNX key field",
    "HGET key member",
    "HMGET key member member*",
    "HKEYS key",
    "HVALS key",
    "HSTRLEN key member",
    "HLEN key",
    "HEXISTS key member",
    "HSCAN key cursor item-option*",
    "HRANDFIELD key",
    "HRANDFIELD key picks WITHVALUES?",
)
_SETS = (
    *["SADD key member member*"] * 5,
    *["SREM key member member*", "SMOVE key key member", "SMEMBERS key"] * 2,
    # Each server pops other members, so the next command makes the sets equal again.
    "SPOP key picks? ; SADD SAME members",
    "SPOP key 100",
    "SISMEMBER key member",
    "SMISMEMBER key member member*",
    "SCARD key",
    "SSCAN key 0 item-option* COUNT 100",
    "SRANDMEMBER key picks?",
    "SINTERCARD sources card-option*",
    *[f"S{how} key key*" for how in ("UNION", "INTER", "DIFF")],
    *[f"S{how}STORE key key key*" for how in ("UNION", "INTER", "DIFF")],
)
_SORTED_SETS = (
    *["ZADD key scored scored*", "ZADD key zadd-option* scored scored?"] * 4,
    *["ZINCRBY key score member", "ZRANGE key 0 -1 WITHSCORES"] * 3,
    "ZADD key zadd-option? INCR scored",
    "ZREM key member member*",
    "ZREMRANGEBYRANK key place place",
    "ZREMRANGEBYSCORE key bound bound",
    "ZPOPMIN key picks?",
    "ZPOPMAX key picks?",
    "ZMPOP sources end pop-option*",
    "ZSCORE key member",
    "ZMSCORE key member member*",
    "ZRANK key member",
    "ZREVRANK key member",
    "ZCARD key",
    "ZSCAN key cursor item-option*",
    "ZRANDMEMBER key",
    "ZRANDMEMBER key picks WITHSCORES?",
    "ZCOUNT key bound bound",
    "ZRANGE key place place range-option*",
    "ZRANGE key bound bound BYSCORE range-option*",
    "ZRANGESTORE key key place place range-option?",
    "ZRANGESTORE key key bound bound BYSCORE range-option*",
    "ZREVRANGE key place place range-option?",
    "ZRANGEBYSCORE key bound bound range-option*",
    "ZREVRANGEBYSCORE key bound bound range-option*",
)
_COMBINED = (
    *["ZADD key scored scored scored*"] * 5,
    "ZINCRBY key score member",
    "SADD key member member*",
    "ZRANGE key 0 -1 WITHSCORES",
    "ZINTERCARD sources card-option*",
    *[
        f"Z{how}{target} {sources} join-option*"
        for how in ("UNION", "INTER", "DIFF")
        for target in ("", "STORE key")
        for sources in ("sources", "weighted")
    ],
)
# Redis defines ranges of names only if all scores are equal.
_BY_NAME = (
    *["ZADD key 0 member 0 member 0 member"] * 3,
    "ZLEXCOUNT key name name",
    "ZREMRANGEBYLEX key name name",
    "ZRANGE key name name BYLEX range-option*",
    "ZRANGESTORE key key name name BYLEX range-option*",
    "ZRANGEBYLEX key name name range-option*",
    "ZREVRANGEBYLEX key name name range-option*",
)
_BITS = (
    *["SETBIT key offset bit", "BITFIELD key bit-field bit-field*", "GET key"] * 3,
    *["APPEND key value", "SETRANGE key offset value"] * 2,
    "GETBIT key offset",
    "BITCOUNT key place?",
    "BITCOUNT key bit-range",
    "BITPOS key bit place?",
    "BITPOS key bit bit-range",
    "BITOP operator key key key?",
    "BITFIELD_RO key bit-field?",
)
# They have keys of their own, because their bytes differ from those in Redis.
_HYPERLOGLOGS = (
    *["PFADD sketch member* value* seconds*", "PFCOUNT sketch sketch?"] * 3,
    "PFMERGE sketch sketch* key?",
    "PFCOUNT key sketch",
    "EXPIRE sketch seconds",
    "RENAME sketch sketch",
    "TTL sketch",
    "TYPE sketch",
)
# Redis leaves the order open for a set that is not sorted, and for equal ALPHA weights.
# After a score that is out of range, SORT of Redis 7.0 refuses valid numbers, too.
_SORTING = (
    *["RPUSH key digits fraction digits", "SADD key digits digits"] * 2,
    *["SORT key sort-option* sort-option?", "SORT_RO key sort-option*"] * 2,
    "SORT key BY NOSORT LIMIT digits place DESC? STORE key",
    "SORT key ALPHA DESC? STORE key",
    "ZADD key fraction digits",
    "SET digits fraction",
    "HSET digits 1 fraction",
    "LRANGE key 0 -1",
)
_LISTS = (
    *["LPUSH key element element*", "RPUSH key element element*"] * 4,
    *["LRANGE key place place", "LINSERT key beside element element"] * 2,
    *[
        "LPUSHX key element*",
        "RPUSHX key element",
        "LPOP key picks?",
        "RPOP key picks?",
    ],
    *[
        "LLEN key",
        "LINDEX key place",
        "LSET key place element",
        "LTRIM key place place",
    ],
    *["LREM key place element", "LPOS key element position-option*"],
    *["LMOVE key key side side", "RPOPLPUSH key key", "LMPOP sources side pop-option?"],
    "blocking",
)
_STREAMS = (
    *["XADD key NOMKSTREAM? trimming? entry member element"] * 6,
    *["XRANGE key id id pop-option?", "XREVRANGE key id id pop-option?"],
    *["XLEN key", "XTRIM key trimming", "XDEL key entry entry*"],
    *["XREAD pop-option? STREAMS key after", "XREAD STREAMS key key 0 after"],
)
_CONSUMER_GROUPS = (
    *["XADD key entry member element", "XGROUP CREATE key team 0 MKSTREAM"] * 5,
    *["XREADGROUP GROUP team worker pop-option? NOACK? STREAMS key unread"] * 6,
    "XREADGROUP GROUP team worker STREAMS key key unread unread",
    *["XACK key team entry entry*", "XPENDING key team"] * 2,
    *[
        "XGROUP CREATE key team id",
        "XGROUP SETID key team id",
        "XGROUP DESTROY key team",
    ],
    *["XGROUP DELCONSUMER key team worker", "XDEL key entry", "XTRIM key trimming"],
    "XCLAIM key team worker 0 entry entry* FORCE? JUSTID?",
    "XAUTOCLAIM key team worker 0 id pop-option? JUSTID?",
)
# They have keys of their own.  Each member has its own places, so no distances tie.
_PLACES = (
    *["GEOADD map geo-option? located located*"] * 6,
    *["GEOSEARCH map centre shape by-distance detail*"] * 3,
    "GEOSEARCH map centre? shape? centre? shape? by-distance",
    "GEOSEARCHSTORE found map centre shape by-distance detail?",
    *[
        f"GEORADIUS{form} length unit by-distance detail? to-found?"
        for ro in ("", "_RO")
        for form in (f"{ro} map point", f"BYMEMBER{ro} map town")
    ],
    *["GEOPOS map town*", "GEOHASH map town*", "GEODIST map town town unit?"],
    *["ZRANGE found 0 -1 WITHSCORES", "ZRANGE map 0 -1 WITHSCORES", "GEOPOS key town"],
)
_SUBSEQUENCES = "SET key letters", "APPEND key letters", "LCS key key lcs-option*"
_FUNCTIONS = (
    *["FUNCTION LOAD REPLACE? library", "FCALL function 1 key value"] * 4,
    *["FCALL_RO function picks key?", "FUNCTION DELETE team", "FUNCTION STATS"],
    "FUNCTION LIST WITHCODE? LIBRARYNAME team",
)
NEWER = (
    *["SET key digits", "HSET key member digits member digits", "ZADD key 1 member"],
    *["SET key digits IFEQ digits set-option?", "DELIFEQ key digits", "DEL key"] * 2,
    *["HGETDEL key FIELDS 2 member member", "HGETDEL key FIELDS digits member"],
    *["HSCAN key 0 NOVALUES", "ZSCAN key 0 NOSCORES", "XADD key entry member digits"],
    *["XDEL key entry", "XREAD pop-option? STREAMS key key + +"],
)
"""Redis 7.2 lacks these, so they are compared with Valkey."""
FIELD_TTL_COMMANDS = (
    *("hexpire", "hpexpire", "hexpireat", "hpexpireat", "hpersist", "hgetex", "hsetex"),
    *("httl", "hpttl", "hexpiretime", "hpexpiretime"),
)
FIELD_TTLS = (
    *["HSET key member digits member digits member digits", "HEXPIRE key fields"],
    *[
        f"{command} {words}"
        for command in (
            *("HEXPIRE key seconds", "HPEXPIRE key ms"),
            *("HEXPIREAT key at", "HPEXPIREAT key at-ms"),
        )
        for words in ("condition? fields", "condition? fields condition?")
    ],
    *[f"H{p}{what} key fields" for p in ("", "P") for what in ("TTL", "EXPIRETIME")],
    *["HPERSIST key fields", "HGETEX key getex-option? fields"] * 2,
    *["HSETEX key hsetex-option? hsetex-option? written"] * 4,
    "HGETEX key getex-option? fields getex-option?",
    "HSETEX key hsetex-option? written hsetex-option*",
    *["HPEXPIRETIME key FIELDS 3 a b c", "HINCRBY key member digits"],
    *["HINCRBYFLOAT key member digits", "HSETNX key member digits", "HDEL key member"],
    *["HGETDEL key FIELDS 1 member", "HGETALL key", "HLEN key", "TTL key"],
    *["RENAME key key", "COPY key key REPLACE", "EXPIRE key seconds", "EXISTS key"],
)
"""These are compared with Redis 8."""
FAMILIES = (
    _PLACES,
    _SUBSEQUENCES,
    _FUNCTIONS,
    _CONSUMER_GROUPS,
    _LISTS,
    _LISTS,
    _STREAMS,
    _COUNTERS,
    _FRACTIONS,
    _HASHES,
    _SETS,
    _SORTED_SETS,
    _COMBINED,
    _BY_NAME,
    _BITS,
    _HYPERLOGLOGS,
    _SORTING,
)

CHOICES = {
    "located": "8.54 47.37 1|8.5401 47.3702 2|7.45 46.95 3|179.9 -16.8 4|-179.8 -17 5|"
    "15.6 78.2 6|-68.3 -54.8 1|0 0 2|8 86 3",
    "point": "8.5 47.4|8.5 47.4|-180 -16|20 70|181 0|X 0",
    "town": "1|2|3|4|5|6",
    "centre": "FROMMEMBER town|FROMLONLAT point",
    "shape": "BYRADIUS length unit|BYBOX length length unit",
    "length": "0|30|100|100|4000|4000|30000|30000|-1|X",
    "unit": "KM|KM|KM|KM|MI|M|FT|YD",
    "by-distance": "ASC|DESC|COUNT picks|DESC COUNT 2|COUNT 9 ANY ASC",
    "detail": "WITHDIST|WITHHASH|WITHCOORD",
    "to-found": "STORE found",
    "geo-option": "NX|XX|CH|NX XX",
    "lcs-option": "IDX|IDX|LEN|WITHMATCHLEN|MINMATCHLEN picks",
    "blocking": (
        "BLPOP key key* wait|BRPOP key wait|BLMOVE key key side side wait|BRPOPLPUSH "
        "key key wait|BLMPOP wait sources side pop-option?|BZPOPMIN key key? wait|"
        "BZPOPMAX key wait|BZMPOP wait sources end pop-option?"
    ),
    "team": "g|g|g|h",
    "worker": "ada|bob",
    "unread": ">|>|>|0|entry",
    "side": "LEFT|RIGHT|LEFT|RIGHT|LEFT|RIGHT|UP",
    "beside": "BEFORE|AFTER|BEFORE|AFTER|UP",
    "position-option": "RANK digits|RANK -1|RANK -2|COUNT picks|MAXLEN picks",
    "trimming": "MAXLEN picks|MAXLEN = 3|MINID entry|MAXLEN 2 LIMIT 1",
    "sort-option": "ASC|DESC|LIMIT place place|BY lookup|GET lookup|GET #|STORE key",
    "bit-range": "place place BYTE|place place BIT",
    "bit-field": "GET width offset|overflow? SET change|overflow? INCRBY change",
    "change": "width offset step",
    "overflow": "OVERFLOW WRAP|OVERFLOW SAT|OVERFLOW FAIL",
    "operator": "AND|OR|XOR|NOT|NOR",
    "field": "member value|member amount",
    "fields": "|".join(
        ["FIELDS 1 member|FIELDS 2 member member|FIELDS 3 member member member"] * 4
        + ["FIELDS picks member member?|FIELDS 1 member FIELDS 1 member|1 member MORE"]
    ),
    "written": "|".join(
        ["FIELDS 1 member digits|FIELDS 2 member digits member digits"] * 5
        + ["FIELDS picks member digits member?|1 member digits MORE"]
    ),
    "hsetex-option": "FNX|FXX|KEEPTTL|time|time",
    "scored": "score member",
    "sources": "1 key|2 key key|2 key key|3 key key key|picks key key",
    "weighted": "2 key key WEIGHTS score score|3 key key key WEIGHTS score score score",
    "item-option": "MATCH pattern|COUNT picks|TYPE SET",
    "card-option": "LIMIT picks",
    "pop-option": "COUNT picks",
    "end": "MIN|MAX|MIN|MAX|SUM",
    "zadd-option": "NX|XX|GT|LT|CH|CH|INCR",
    "range-option": "REV|WITHSCORES|LIMIT place place|LIMIT digits digits|BYSCORE",
    "join-option": "WITHSCORES|WITHSCORES|AGGREGATE end|WEIGHTS score",
}
_ODD = "inf|-inf|+Infinity|nan|x|| 1|1 |1e|."
_SCORES = "0|1|1|2|3|-1|1.5|0.1|-2.7e-3|1e3|+2|.5|010|-0|1e15|1.7e308|5e-324"
_LIBRARY = (
    "#!lua name={}\nredis.register_function{{function_name='{}', flags={{{}}},"
    "callback=function(keys, args) return redis.pcall({}) end}}"
)
LITERALS = {
    "map": "map|map|map|map|found",
    "letters": "|a|ab|ba|abcab|bbacb|cabbage|abracadabra",
    "function": "put|PUT|look",
    "library": "|".join(
        [
            _LIBRARY.format(name, *function)
            for name in ("g", "h", "no-name")
            for function in [
                ("put", "", "'append', keys[1], args[1]"),
                ("look", "'no-writes'", "'get', keys[1] or 'a'"),
                ("look", "'allow-oom', 'no-writes'", "'del', 'a'"),
                ("put", "'odd'", ""),
            ]
        ]
    ),
    "lookup": "*|*|*->1|*->|x*",
    "offset": "|".join([*["0|1|2|7|8|13|100"] * 4, "#0|#3|-1|x"]),
    "bit": "0|1|0|1|0|1|1|2",
    "width": "|".join([*["u1|i1|u4|i5|u8|i8|u63|i64"] * 4, "u64|i0|8"]),
    "step": "0|1|-1|15|-128|255|4611686018427387904|-4611686018427387904",
    "sketch": "x|y|z",
    # Of all sizes that have rows of their own kind.
    "element": "|".join(["a", "b", "", "c" * 100, "d" * 1000, "e" * 2100]),
    "wait": "0.01|0.01|0.01|-1|x",
    "entry": "1|1-1|1-*|1-*|2-*|2-*|2-5|3-*|3-*|3-1|0-0|0-*|x",
    "id": "-|+|-|+|0|1|2|(1|(2-0|3-1|(0-0|(-|$|x",
    "after": "-|0|1|2|(1|3-1|$|x",
    "member": MEMBERS,
    "digits": "0|1|2|3",
    "amount": "0|1|2|-3|10|4611686018427387904|-9223372036854775807",
    "fraction": "|".join([*["0|1|-1|0.5|-.25|1.50|3.|+2|1e3|5E-1|010|-0"] * 3, _ODD]),
    "score": "|".join([*[_SCORES] * 4, "inf|-inf|1e400|1e-400", _ODD]),
    "bound": "|".join([*["-inf|+inf|0|1|(1|2|(3|(0.1|(inf"] * 6, "(|[1|1e400", _ODD]),
    "name": "-|+|-|+|[a|(a|[b|(b|[c|(c|[|(|[1|a||+a",
    "picks": "0|1|1|2|3|100|-1|-3",
    "cursor": "0|0|0|0|0|0|0|0|7|x|-1|+0||18446744073709551616",
}
NUMBERS = "amount", "picks"
