# redis-cli loads, lists and measures keys; redis-benchmark runs its tests.
. "${0%/*}/common.sh"

seq 2000 | sed 's/.*/SET row:& &\r/' | cli --pipe | grep 'errors: 0, replies: 2000'
same "$(cli --scan --pattern 'row:1*' | sort -u | wc -l)" 1111
cli -c hset basket tea 1 cups 2
cli --bigkeys | grep 'Biggest *hash found .*basket.* has 2 fields'
shows_keys() { stdbuf -oL redis-cli -u $URL --stat -i 0.1 | head -3 | grep -E '^2001 +[0-9.]+[KM] '; }
patiently shows_keys

redis-benchmark -u $URL -n 200 -c 5 -q -t ping,set,get,incr,lpush,rpop,lrange_100,sadd,hset,spop,zadd,zpopmin,mset
same "$(cli get counter:__rand_int__)" 200
