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
kvs export --output "$(date -u +%Y-%m-%dT%H%M%SZ).backup"
# Only after a success: failures never use up the backups.
backups | head -n "-$2" | xargs -r rm
backups | xargs ls -l
