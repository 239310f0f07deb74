# HAProxy finds the servers healthy, and sends each connection to the next one.
. "${0%/*}/common.sh"

cat >haproxy.cfg <<END
listen redis
    bind $SPARE
    timeout connect 60s
    timeout client 60s
    timeout server 60s
    option redis-check
    option log-health-checks
    server one $REDIS check
    server other $OTHER check
END
haproxy -db -f haproxy.cfg >log 2>&1 &
patiently grep 'redis/one succeeded' log
patiently grep 'redis/other succeeded' log
same "$(for _ in 1 2 3 4; do redis-cli -u redis://$SPARE incr hits; done | xargs)" '1 2 3 4'
