# Prefect's server passes its events through streams with consumer groups.
. "${0%/*}/../tools/common.sh"

export PREFECT_HOME=$PWD PREFECT_API_URL=http://$SPARE/api NO_PROXY='*'
export PREFECT_SERVER_ANALYTICS_ENABLED=false DO_NOT_TRACK=1
export PREFECT_MESSAGING_BROKER=prefect_redis.messaging
export PREFECT_MESSAGING_CACHE=prefect_redis.messaging
export PREFECT_REDIS_MESSAGING_HOST=${REDIS%:*} PREFECT_REDIS_MESSAGING_PORT=${REDIS#*:}
prefect server start --host ${SPARE%:*} --port ${SPARE#*:} --no-ui >log 2>&1 &
patiently browse -f -o health $PREFECT_API_URL/health

"$(dirname "$(command -v prefect)")/python" - <<'END'
from prefect import flow, task

@task
def double(number):
    return 2 * number

@flow
def doubles():
    return [double(number) for number in range(3)]

assert doubles() == [0, 2, 4]
END

# The server learns of task runs only from their events.
are_recorded() {
    local completed='{"task_runs": {"state": {"type": {"any_": ["COMPLETED"]}}}}'
    [ "$(browse --json "$completed" $PREFECT_API_URL/task_runs/count)" = 3 ]
}
patiently are_recorded
cli xinfo groups events | grep -q last-delivered-id
