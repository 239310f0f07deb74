# Gitea keeps its cache and sessions here; its queues stay on its disk.
. "${0%/*}/../tools/common.sh"

export HOME=$PWD GITEA_WORK_DIR=$PWD GITEA_I_AM_BEING_UNSAFE_RUNNING_AS_ROOT=true
cat >app.ini <<END
RUN_USER = $(id -un)
[server]
HTTP_ADDR = ${SPARE%:*}
HTTP_PORT = ${SPARE#*:}
ROOT_URL = http://$SPARE/
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
SQLITE_JOURNAL_MODE = MEMORY
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
[cache]
ADAPTER = redis
HOST = $URL/0
[session]
PROVIDER = redis
PROVIDER_CONFIG = $URL/1
END
gitea -c $PWD/app.ini web >log 2>&1 &
patiently browse -f -o health http://$SPARE/api/healthz
gitea -c $PWD/app.ini admin user create --admin --username ada --password secret-enough \
    --email ada@example.org --must-change-password=false

post() { status "$@" -d "_csrf=$(awk '$6 == "_csrf" { print $7 }' cookies)"; }

same "$(status /user/settings)" 303
same "$(post /user/login -d user_name=ada -d password=secret-enough)" 303
same "$(status /user/settings)" 200
[ "$(cli -n 1 dbsize)" -gt 0 ]

# It writes, reads and deletes a key of the cache.
same "$(post /-/admin/config/test_cache)" 303
same "$(status /-/admin/config)" 200
grep -E 'Cache test succe' page

cp cookies stolen
post /user/logout
mv stolen cookies
same "$(status /user/settings)" 303
