# Rspamd learns long mails, limits a recipient, and keeps its history here.
. "${0%/*}/common.sh"

# Only these modules are loaded, so that it asks no other host.
share=/usr/share/rspamd
echo org >suffixes
cat >rspamd.conf <<END
options {
  pidfile = "$PWD/pid"; tempdir = "$PWD"; url_tld = "$PWD/suffixes"; task_timeout = 60s;
  filters = ""; disable_hyperscan = true; local_addrs = []; dns { nameserver = ["$SPARE"]; }
}
lang_detection { languages = "$share/languages"; languages_enable = ["en"]; }
logging { type = "file"; filename = "$PWD/log"; level = "info"; }
actions { reject = 15; }
modules { path = "$share/plugins/ratelimit.lua"; path = "$share/plugins/history_redis.lua"; }
redis { servers = "$REDIS"; timeout = 30s; }
ratelimit { rates { to = "3 / 1h"; } }
history_redis { nrows = 200; }
classifier "bayes" {
  backend = "redis"; new_schema = true; min_learns = 1; tokenizer { name = "osb"; } cache { }
  statfile { symbol = "BAYES_HAM"; spam = false; }
  statfile { symbol = "BAYES_SPAM"; spam = true; }
}
worker "controller" { bind_socket = "$SPARE"; count = 1; secure_ip = "127.0.0.0/8"; }
END
rspamd -f -i -c rspamd.conf --var={DBDIR,RUNDIR,LOCAL_CONFDIR}="$PWD" >out 2>&1 &
patiently browse -f http://$SPARE/ping

# Posts a mail to a path: its subject, the number of its different words, its recipient.
post() {
    {
        printf 'From: ada@example.org\nSubject: %s\nMessage-ID: <%s@example.org>\n\n' $2 $RANDOM
        seq -f "$2%g" $3 | tr 0-9 a-j | fmt
    } | browse --data-binary @- -H 'From: ada@example.org' -H "Rcpt: $4@example.org" \
        -H 'IP: 192.0.2.1' http://$SPARE/$1
}

# Each mail is a transaction of thousands of increments.
for words in 2500 2510; do
    post learnspam offer $words bob | grep '"success":true'
    post learnham meeting $words bob | grep '"success":true'
done
has_learned() { [ "$(cli hmget RS learns_spam learns_ham | xargs)" = '2 2' ]; }
patiently has_learned
[ "$(cli dbsize)" -gt 5000 ]
post checkv2 offer 2500 bob | grep -o '"BAYES_SPAM":'
post checkv2 meeting 2500 bob | grep -o '"BAYES_HAM":'

for _ in $(seq 8); do post checkv2 meeting 20 eve; done | grep -o 'soft reject'
browse http://$SPARE/history | grep -o '"subject":"offer"'
