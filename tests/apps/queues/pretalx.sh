# pretalx keeps its cache, its sessions and Celery's queue here.  PRETALX names its Python.
. "${0%/*}/../tools/common.sh"

export HOME=$PWD PRETALX_DATA_DIR=$PWD PRETALX_FILESYSTEM_STATIC=$PWD/static
export PRETALX_SITE_URL=http://$SPARE
# With this, pages need no build of static files, and the worker prints its mails.
export PRETALX_DEBUG=True PYTHONUNBUFFERED=1
connect() {
    local URL=redis://$1
    export PRETALX_REDIS=$URL/0 PRETALX_REDIS_SESSIONS=True
    export PRETALX_CELERY_BROKER=$URL/1 PRETALX_CELERY_BACKEND=$URL/2
}
post() {
    status "$@" -d "csrfmiddlewaretoken=$(awk '$6 ~ /csrftoken/ { print $7 }' cookies)"
}

connect $OTHER
$PRETALX -m pretalx migrate >migrations
$PRETALX -m celery -A pretalx.celery_app worker --pool solo >mails 2>&1 &
connect $REDIS
$PRETALX -m pretalx shell --unsafe-disable-scopes -c "
from datetime import date
from pretalx.event.models import Event
from pretalx.person.models import User
User.objects.create_user(email='ada@example.org', password='forgotten')
Event.objects.create(slug='fair', date_from=date.today(), date_to=date.today())
Event.objects.get().cache.set('motto', 'hello', None)"
$PRETALX -m pretalx runserver --noreload $SPARE >log 2>&1 &
patiently browse -f -o page http://$SPARE/orga/reset/

# The web server queues a mail at one node, and the worker gets it from another.
same "$(post /orga/reset/ -d login_email=ada@example.org)" 302
patiently grep -q /orga/reset/ mails
link=$(grep -om1 '/orga/reset/[[:alnum:]]*' mails)
password=seven-Green-kettles
same "$(post $link -d password=$password -d password_repeat=$password)" 302

same "$(status /orga/me)" 302
same "$(post /orga/login/ -d login_email=ada@example.org -d login_password=$password)" 302
same "$(status /orga/me)" 200
redis-cli -u redis://$OTHER --scan | grep motto
cli flushdb
same "$(status /orga/me)" 302
