"""
Django with sessions, a cache and Celery, for ``tests/failover/test_move_page.py``.

The arguments are a role and the URL of a Redis.  A process prints ``ready`` when it is
loaded, and begins at the first line of its input.

- ``web`` makes requests until SIGTERM, and notes each that was answered in ``events``.
- ``worker`` runs the jobs, and notes each in ``jobs``.
- ``audit`` prints the user of each session in its input, and then the visits.
"""

import signal
import sys
import time
from threading import Event
from uuid import uuid4

import django
from celery import Celery
from django.conf import settings
from django.core.cache import cache
from django.http import HttpResponse
from django.test import Client
from django.urls import path

ROLE, URL = sys.argv[1:]
BACKEND = "django.core.cache.backends.redis.RedisCache"
settings.configure(
    ALLOWED_HOSTS=["*"],
    CACHES={"default": {"BACKEND": BACKEND, "LOCATION": f"{URL}/1"}},
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="the same before and after",
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
)
django.setup()
app = Celery(broker=f"{URL}/0", backend=f"{URL}/0")


def _note(file, *words):
    with open(file, "a") as log:
        print(*words, file=log)


@app.task(name="mail")
def _mail(name):
    # Slower than the requests, so that jobs wait at each switch.
    time.sleep(0.02)
    _note("jobs", name)


def _login(request):
    request.session.cycle_key()
    request.session["user"] = "ada"
    return HttpResponse(request.session.session_key)


def _logout(request):
    request.session.flush()
    return HttpResponse()


def _order(request):
    name = uuid4().hex
    cache.add("visits", 0, None)
    cache.incr("visits")
    cache.set(f"page/{name[:2]}", name * 20, 2)
    _mail.apply_async([name], countdown=3 if name < "1" else None)
    return HttpResponse(name)


urlpatterns = [
    path("login", _login),
    path("logout", _logout),
    path("order", _order),
    path("user", lambda request: HttpResponse(request.session.get("user", "-"))),
]


def _get(page, session=""):
    return Client().get(page, headers={"Cookie": f"sessionid={session}"}).text


print("ready", flush=True)
input()
if ROLE == "worker":
    alone = "--without-mingle", "--without-gossip"
    app.worker_main(["worker", "--concurrency=1", f"--hostname={uuid4()}", *alone])
elif ROLE == "audit":
    print(*[_get("/user", line.strip()) for line in sys.stdin], cache.get("visits"))
else:
    stop = Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    while not stop.is_set():
        _note("events", "login", session := _get("/login"))
        _note("events", "order", _get("/order", session))
        if session < "c":
            _get("/logout", session)
            _note("events", "logout", session)
        time.sleep(0.005)
