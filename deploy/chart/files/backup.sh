# Saves a backup of the cluster, or restores the one that RESTORE names; the chart's CronJob.
# Arguments: the directory of the backups, and how many to keep.
set -eu
umask 077
mkdir -p "$1"
cd "$1"
export KVS_TOKEN

# The names are times in UTC, so the newest comes last.
backups() {
    find . -maxdepth 1 -name '[0-9]*Z.backup' | cut -c 3- | sort
}

# The records of links do not count, because an empty node writes them by itself.
has_keys() {
    grep '^{"type":"key"' "$1" | grep -qv '^{"type":"key","key":"~link:'
}

if [ -n "${RESTORE+given}" ]; then
    file=$RESTORE
    [ "$file" != latest ] || file=$(backups | tail -n 1)
    if [ ! -f "$file" ]; then
        printf '%s\n' "RESTORE: got '$RESTORE', but there is no such backup; $1 has:" "$(backups)" >&2
        exit 1
    fi
    KVS_TOKEN=$(kvs token --name restore-job --rights read,write --days 1)
    echo "restoring $file"
    # EXISTING_KEYS is keep or overwrite; without it, a cluster that has keys is refused.
    exec kvs import ${EXISTING_KEYS:+"--$EXISTING_KEYS"} "$file"
fi

# On NFS, an export that was killed leaves such a file.  No job runs for more than a day.
find . -maxdepth 1 -name '.kvs-export-*' -mtime +0 -delete
KVS_TOKEN=$(kvs token --name backup-job --rights read --days 1)
last=$(backups | tail -n 1)
[ -n "$last" ] || last=$(find . -maxdepth 1 -name '*Z.backup.incomplete' | cut -c 3- | sort | tail -n 1)
file=$(date -u +%Y-%m-%dT%H%M%SZ).backup
status=0
kvs export --output "$file" || status=$?
saved=$file
[ "$status" = 0 ] || saved=$file.incomplete
[ -e "$saved" ] || exit "$status"
if [ -n "$last" ] && has_keys "$last" && ! has_keys "$saved"; then
    rm "$saved"
    echo "the cluster has no keys to save, but $last has some, so all backups stay." \
        "If that is intended, move them out of $1" >&2
    exit 5
fi
# An incomplete backup stays until there is a newer one, complete or not.
find . -maxdepth 1 -name '*Z.backup.incomplete' ! -name "$saved" -delete
[ "$status" = 0 ] || exit "$status"
# Only after a success: failures never use up the backups.
backups | head -n "-$2" | xargs -r rm
backups | xargs ls -l
