# The Prometheus exporter shows keys and memory.
. "${0%/*}/common.sh"

cli mset a 1 b 2
cli -n 3 setex c 600 3
prometheus-redis-exporter -redis.addr $URL -web.listen-address $SPARE &
scrape() { browse http://$SPARE/metrics >metrics && grep -x 'redis_db_keys{db="db0"} 2' metrics; }
patiently scrape
grep -x 'redis_up 1' metrics
grep -x 'redis_db_keys_expiring{db="db3"} 1' metrics
grep '^redis_memory_used_bytes [1-9]' metrics
