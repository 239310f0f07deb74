# Gitea, with its queues here; tests/apps/queue_clients.py says how this runs.
#
# All servers share a database and their repositories.  Each producer has a mirror, and
# a job is one update of it, which cannot be delayed.  So the same item passes the
# unique queue "mirror" again and again.
HOST=${REDIS%:*} PORT=$((${REDIS#*:} + 10))
URL=redis://$REDIS SHARED=$PWD/gitea NAME=$HOST-$PORT
export HOME=$SHARED/$NAME GITEA_I_AM_BEING_UNSAFE_RUNNING_AS_ROOT=true
export GITEA_WORK_DIR=$HOME
mkdir -p "$HOME"
cd "$HOME"

if [ "$1" = work ]; then
    cat >app.ini <<END
RUN_USER = $(id -un)
[server]
HTTP_ADDR = $HOST
HTTP_PORT = $PORT
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
PATH = $SHARED/gitea.db
SQLITE_JOURNAL_MODE = WAL
SQLITE_TIMEOUT = 30000
[repository]
ROOT = $SHARED/repositories
[security]
INSTALL_LOCK = true
IMPORT_LOCAL_PATHS = true
[indexer]
ISSUE_INDEXER_TYPE = db
[cron.update_checker]
ENABLED = false
[queue]
TYPE = redis
CONN_STR = $URL/0?read_timeout=30s
END
    exec gitea -c "$PWD/app.ini" web
fi

web() { curl -fsS --noproxy '*' -o answer "http://$HOST:$PORT/api$1" "${@:2}"; }
post() { web "/v1$1" -X POST -H "Authorization: token $(<../token)" "${@:2}"; }

until web /healthz 2>/dev/null; do sleep 0.5; done
if [ ! -e ../token ]; then
    gitea -c "$PWD/app.ini" admin user create --admin --username ada --random-password \
        --email ada@example.org --must-change-password=false --access-token |
        grep -oE '[0-9a-f]{40}$' >../token
fi
git init -q --bare origin
post /repos/migrate -H 'Content-Type: application/json' \
    -d "{\"clone_addr\": \"$PWD/origin\", \"repo_name\": \"$NAME\", \"mirror\": true}"
# Git runs this for each update, with the environment of the server that has the item.
git -C "../repositories/ada/$NAME.git" config remote.origin.uploadpack \
    "tee -a '$PWD/ran' <'$PWD/job' >>\"\$JOBS_LOG\"; git-upload-pack"

while read -r name _; do
    echo "$name" >next
    mv next job
    post "/repos/ada/$NAME/mirror-sync"
    # The queue would drop the next job as a copy of this one.  An earlier job may run
    # again meanwhile.
    until grep -qsxF "$name" ran; do sleep 0.2; done
done
