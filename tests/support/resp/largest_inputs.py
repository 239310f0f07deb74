"""
The largest inputs of each Redis command, for ``test_stalls.py``.

A *form* is a command in which the words in angle brackets are repeated up to the limit
for arguments.  There, ``%`` is the number of the repetition; elsewhere, it is how
many there are.  The keys of ``LARGE`` have as many items as one command can give them.
"""

from __future__ import annotations

import re

LARGE = {
    "h": ["HSET h <% v>"],
    "s": ["SADD s <%>"],
    "z": ["ZADD z <% %>"],
    "l": ["RPUSH l <%>"],
    "x": ["XADD x * <f %>"] * 6
    + ["XGROUP CREATE x g 0", "XREADGROUP GROUP g c STREAMS x >"],
    "k": ["SET k 1"],
}
"""The forms that create each key."""

_OF_STRINGS = """
get k; mget <k>; mget <k%>; strlen k; getrange k 0 -1; substr k 0 -1; set k 1 <GET>
setnx k 1; setex k 9 1; psetex k 9000 1; getset k 1; append k 1; setrange k 0 1
getex k <EX 9>; getdel k; delifeq k 1; lcs k k <MINMATCHLEN 1>; mset <k 1>
msetnx <new 1>; incr k; decr k; incrby k 1; decrby k 1; incrbyfloat k 1
setbit k 0 1; getbit k 0; bitcount k <0>; bitpos k 0 <0>; bitop OR new <k>
bitfield k <INCRBY u8 0 1>; bitfield k <OVERFLOW SAT>; bitfield_ro k <GET u8 0>
pfadd new <%>; pfmerge new <k%>; pfcount <k%>
"""
_OF_KEYS = """
exists <k>; touch <k%>; type k; del <k%>; unlink <k>; rename k new; renamenx k new
copy k new <REPLACE>; move k 1; ttl k; pttl k; expiretime k; pexpiretime k; persist k
expire k 9 <NX>; pexpire k 9000 <NX>; expireat k 1 <NX>; pexpireat k 1 <NX>
object encoding h; object freq h; object idletime h; object refcount h; object <help>
memory usage h <SAMPLES 0>; memory <help>; sort s <LIMIT 0 -1>; sort_ro l <GET #>
scan 0 <MATCH *>; keys *; dbsize; randomkey; flushdb <SYNC>; flushall <SYNC>
"""
_OF_ITEMS = """
hset new <% v>; hmset h <1 v>; hsetnx h 1 v; hdel h <%>; hgetdel h FIELDS % <%>
hincrby h n 1; hincrbyfloat h n 1; hget h 1; hmget h <%>; hgetall h; hkeys h; hvals h
hstrlen h 1; hlen h; hexists h 1; hscan h 0 <COUNT 9>; hrandfield h 1 <WITHVALUES>
hexpire h 9999 FIELDS % <%>; hpexpire h 9999999 FIELDS 1 1 <GT>; httl h FIELDS % <%>
hexpireat h 1 FIELDS % <%>; hpexpireat h 9999999999999 FIELDS % <%>
hpttl h FIELDS % <%>; hexpiretime h FIELDS % <%>; hpexpiretime h FIELDS % <%>
hpersist h FIELDS % <%>; hgetex h EX 9999 FIELDS % <%>
hsetex h EX 9999 FIELDS % <% v>
hrandfield h 9999999 WITHVALUES; hrandfield h -9999999
sadd new <%>; srem s <%>; spop s 9999999; smove s new 1; smembers s; sismember s 1
smismember s <%>; scard s; sscan s 0 <MATCH *>; srandmember s -9999999
srandmember s 9999999; srandmember <s>; spop <s>
sinter no <s>; sintercard % <k%>; sintercard 1 s <LIMIT 1>
sunion s s <k%>; sdiff no <s>; sunionstore new <k%>; sinterstore new s s
sinterstore new <k%>
sdiffstore new s no; sdiffstore new <k%>
zadd new <1e1 %>; zadd z <CH> 1 a; zadd z GT <% %>; zincrby z 1 1; zrem z <%>
zremrangebyrank z 0 -1; zremrangebyscore z -inf inf; zremrangebylex z - +
zpopmin z 9999999; zpopmax z 9999999; zpopmin <z>; zpopmax <z>; zrandmember z <1>
zmpop % <k%> MIN; zrangestore new z 0 -1 <LIMIT 0 1>
zscore z 1; zmscore z <%>; zrank z 1 <WITHSCORE>; zrevrank z 1 <WITHSCORE>; zcard z
zscan z 0 <COUNT 9>; zrandmember z -9999999; zrandmember z 9999999 WITHSCORES
zcount z -inf inf; zlexcount z - +; zrange z 0 -1 <WITHSCORES>
zrevrange z 0 -1 <WITHSCORES>
zrangebyscore z -inf inf <LIMIT 0 1>; zrevrangebyscore z inf -inf <WITHSCORES>
zrangebylex z - + <LIMIT 0 -1>; zrevrangebylex z + - <LIMIT 0 -1>
zintercard % <k%>; zunion 2 z z <WITHSCORES>; zinter 1 z <WEIGHTS 2>
zdiff % <k%>; zunionstore new % <k%>; zinterstore new 1 z <AGGREGATE MIN>
zdiffstore new 1 z; zdiffstore new % <k%>
bzpopmin <k%> 0.01; bzpopmax <k%> 0.01; bzmpop 0.01 % <k%> MIN
geoadd new <1 1 %>; geoadd new <CH> 1 1 a; geopos z <%>; geopos new <%>; geohash z <%>
geodist z 1 2 <m>; geosearch z FROMMEMBER 1 BYRADIUS 9 km <WITHCOORD>
geosearchstore new z FROMMEMBER 1 <BYBOX 9 9 km>; georadius z 1 1 9 km <STORE new>
georadius_ro z 1 1 9 km <ASC>; georadiusbymember z 1 9 km <COUNT 1>
georadiusbymember_ro z 1 9 km <WITHDIST>
"""
_OF_SEQUENCES = """
lpush new <%>; rpush l <%>; lpushx l <%>; rpushx new <%>; lset l -9 v
linsert l AFTER no v
lrem l 0 no; ltrim l 9 -9; llen l; lrange l 0 -1; lindex l -9; lpos l no <COUNT 0>
lpop l 9999999; rpop l 9999999; lpop <l>; rpop <l>
lmpop % <k%> LEFT; lmove l new LEFT LEFT; rpoplpush l new
blpop <k%> 0.01; brpop <k%> 0.01; blmpop 0.01 % <k%> LEFT; blmove l new LEFT LEFT 1
brpoplpush l new 1; kvs.elements l list 0
xadd new * <f %>; xadd x <NOMKSTREAM> * f v; xtrim x MAXLEN ~ 9 <LIMIT 1>; xdel x <%-1>
xlen x; xrange x - + <COUNT 9>; xrevrange x + - <COUNT 9>
xread <COUNT 1> STREAMS x 0
xread STREAMS <k%> <0>; xread BLOCK 10 STREAMS <k%> <0>; xsetid x 1 <MAXDELETEDID 1>
xinfo stream x FULL; xinfo groups x; xinfo consumers x g; xinfo <help>
xgroup create x new 0 <MKSTREAM>; xgroup setid x g 0 <ENTRIESREAD 1>; xgroup <help>
xgroup createconsumer x g new; xgroup delconsumer x g c; xgroup destroy x g
xreadgroup <GROUP g c> STREAMS x 0; xreadgroup GROUP g c STREAMS <x> <>>
xack x g <%-1>; xpending x g - + 9 <c>; xclaim x g c 0 <%-1>; xclaim x g c 0 1 <IDLE 1>
xautoclaim x g c 0 0 <COUNT 9>
"""
_OF_SCRIPTS = """
eval return(ARGV) 0 <%>; eval_ro return(KEYS) % <k%>; evalsha no % <k%>
evalsha_ro no 0 <%>; fcall no % <k%>; fcall_ro no 0 <%>
script exists <%>; script flush <SYNC>; script <help>; script <kill>; script load return
function delete <no>; function flush <SYNC>; function <help>; function <kill>
function list <WITHCODE>; function load <REPLACE> no; function <stats>
"""
_OF_CONNECTIONS = """
ping <a>; echo a; auth <a>; hello 2 <SETNAME a>; select 0; quit <a>; reset; multi; exec
discard; watch <k%>; unwatch; time; info <server>; monitor; asking; role; readonly
readwrite; wait 0 1; waitaof 0 0 1; kvs.session <a>; sentinel master <a>
client caching <yes>; client <getname>; client <getredir>; client <help>; client <id>
client <info>; client kill <ID 9999999>; client list ID <1>; client no-evict <on>
client no-touch <on>; client reply <on>; client setinfo lib-name <a>; client setname <a>
client tracking on BCAST <PREFIX %:>; client tracking on <NOLOOP>; client <trackinginfo>
client unblock <1>
subscribe <a>; psubscribe <a*>; ssubscribe <%>; unsubscribe <%>; punsubscribe <%>
sunsubscribe <%>; publish a b; spublish a b; pubsub channels <*>; pubsub <help>
pubsub <numpat>; pubsub numsub <%>; pubsub shardchannels <*>; pubsub shardnumsub <%>
slowlog get <-1>; slowlog <help>; slowlog <len>; slowlog <reset>
latency histogram <get>
latency history <a>; latency <latest>; latency reset <a>; config get <*>; config <help>
config <resetstat>; config set <notify-keyspace-events g>
command docs <get>
command <count>; command getkeys del <k%>; command getkeysandflags set k v <GET>
command getkeysandflags del <k%>; command <help>; command info <get>; command <list>
cluster <info>; cluster keyslot <a>; cluster <myid>; cluster <nodes>; cluster <shards>
cluster <slots>
"""
_ALL = _OF_STRINGS, _OF_KEYS, _OF_ITEMS, _OF_SEQUENCES, _OF_SCRIPTS, _OF_CONNECTIONS
FORMS = [form for form in re.split(r"; |\n", "".join(_ALL)) if form]
_REPEATED = re.compile(r"<(>|.+?)>")


def expand(form: str, arguments: int) -> list[bytes]:
    """Return the words of a form with up to so many arguments; each at least once."""
    parts = [part.split() for part in _REPEATED.split(form)]
    fixed, repeated = sum(map(len, parts[::2])) - 1, sum(map(len, parts[1::2]))
    count = max((arguments - fixed) // max(repeated, 1), 1)
    return [
        word.replace("%", str(number)).encode()
        for at, part in enumerate(parts)
        for number in (range(1, count + 1) if at % 2 else [count])
        for word in part
    ]
