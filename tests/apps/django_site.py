"""
Django with a cache, sessions and a rate limit, for ``tests/sites/test_sites.py``.

The argument is the URL of a node.  Each line of input is a path and perhaps a session
key, and is answered with the status and the text of the response.
"""

import sys

import django
from django.conf import settings
from django.core.cache import cache
from django.http import HttpResponse
from django.test import Client
from django.urls import path
from django.views.decorators.cache import cache_page
from django_ratelimit.core import get_usage
from django_ratelimit.decorators import ratelimit

BACKEND = "django.core.cache.backends.redis.RedisCache"
LIMIT = {"group": "visits", "key": "ip", "rate": "1000000/1000d"}
settings.configure(
    ALLOWED_HOSTS=["*"],
    CACHES={"default": {"BACKEND": BACKEND, "LOCATION": sys.argv[1]}},
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="the same at all sites",
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
)
django.setup()


def _login(request):
    request.session.cycle_key()
    request.session["user"] = "ada"
    return HttpResponse(request.session.session_key)


def _logout(request):
    request.session.flush()
    return HttpResponse()


@ratelimit(**LIMIT)
def _visit(request):
    cache.add("visits", 0, None)
    return HttpResponse(cache.incr("visits"))


def _counts(request):
    return HttpResponse(f"{cache.get('visits')} {get_usage(request, **LIMIT)['count']}")


urlpatterns = [
    path("login", _login),
    path("logout", _logout),
    path("user", lambda request: HttpResponse(request.session.get("user", ""))),
    path("news", cache_page(5)(lambda request: HttpResponse("news"))),
    path("visit", _visit),
    path("counts", _counts),
]
for line in sys.stdin:
    page, _, session = line.strip().partition(" ")
    response = Client().get(page, headers={"Cookie": f"sessionid={session}"})
    print(response.status_code, response.text, flush=True)
