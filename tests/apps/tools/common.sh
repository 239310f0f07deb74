# What the programs share; tests/apps/test_applications.py says how they run.
URL=redis://$REDIS
cd "$(mktemp -d -p .)"
exec </dev/null
# The test ends what they have started, once nothing holds its pipe open.
trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT

cli() { redis-cli -u $URL "$@"; }

same() {
    [ "$1" = "$2" ] || { echo "found '$1', wanted '$2'"; exit 1; }
}

# Repeats a command until it succeeds.
patiently() {
    for _ in $(seq 600); do "$@" && return; sleep 0.2; done
    echo "never succeeded: $*"
    exit 1
}

browse() { curl -s --noproxy '*' -b cookies -c cookies "$@"; }
status() { browse -o page -w '%{http_code}' "${@:2}" "http://$SPARE$1"; }
