"""Django's own cache, its sessions, django-ratelimit and django-constance."""

import django
from common import MANY, OTHER_URL, URL, in_threads, patiently, token
from django.conf import settings
from django.core.cache import cache, caches
from django.http import HttpResponse
from django.test import Client
from django.urls import path
from django.views.decorators.cache import cache_page
from django_ratelimit.decorators import ratelimit

here = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL}
settings.configure(
    ALLOWED_HOSTS=["*"],
    CACHES={
        "default": here,
        "other": here | {"LOCATION": OTHER_URL},
        "sessions": here | {"LOCATION": f"{URL}/1"},
    },
    CONSTANCE_CONFIG={"MOTTO": ("", "Shown on each page")},
    CONSTANCE_REDIS_CONNECTION=URL,
    INSTALLED_APPS=["constance"],
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF=__name__,
    SECRET_KEY=token(),
    SESSION_CACHE_ALIAS="sessions",
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
)
django.setup()


def _account(request):
    if request.method == "POST":
        request.session.cycle_key()
        request.session["user"] = "ada"
    elif request.method == "DELETE":
        request.session.flush()
    return HttpResponse(request.session.get("user", ""))


@ratelimit(key="ip", rate="20/1000d", block=False)
def _search(request):
    return HttpResponse(status=429 if request.limited else 200)


urlpatterns = [
    path("account", _account),
    path("news", cache_page(600)(lambda request: HttpResponse(token()))),
    path("search", _search),
]
browser = Client()
browser.post("/account")
assert browser.get("/news").text == browser.get("/news").text

assert cache.add("hits", 0)
assert not caches["other"].add("hits", 7)
counts = in_threads(lambda n: caches["other" if n % 2 else "default"].incr("hits"), 200)
assert sorted(counts) == list(range(1, 201)), counts
assert cache.touch("hits", 600)
assert cache.decr("hits", 50) == 150

statuses = in_threads(lambda n: Client().get("/search").status_code, 80)
assert statuses.count(200) == 20, statuses

rows = {f"row:{n}": [n] for n in range(MANY)}
patiently(lambda: cache.set_many(rows, 600))
assert caches["other"].get_many(rows) == rows
cache.clear()
assert caches["other"].get_many(rows) == {}

assert browser.get("/account").text == "ada", "clearing the cache keeps the sessions"
thief = Client()
thief.cookies["sessionid"] = browser.cookies["sessionid"].value
browser.delete("/account")
assert not thief.get("/account").text

from constance import config, utils  # noqa: E402 - they read the settings

config.MOTTO = "Always open"
assert utils.get_values() == {"MOTTO": "Always open"}
