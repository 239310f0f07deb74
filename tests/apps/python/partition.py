"""Flask-Limiter, and Django's cache and sessions, on both sides of a partition."""

from common import OTHER_URL, URL, network, token
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import caches
from flask import Flask
from flask_limiter import Limiter

SIDES = URL, OTHER_URL
BACKEND = "django.core.cache.backends.redis.RedisCache"
settings.configure(
    CACHES={url: {"BACKEND": BACKEND, "LOCATION": url} for url in SIDES},
    SECRET_KEY=token(),
)


def _limited(url):
    app = Flask(__name__)
    app.get("/")(token)
    Limiter(lambda: "ada", app=app, default_limits=["20/day"], storage_uri=url)
    return app


def _allowed(url, tries):
    browser = apps[url].test_client()
    statuses = [browser.get("/").status_code for _ in range(tries)]
    assert set(statuses) <= {200, 429}, statuses
    return statuses.count(200)


def _session(url, key=None):
    settings.SESSION_CACHE_ALIAS = url
    return SessionStore(key)


apps = {url: _limited(url) for url in SIDES}
assert _allowed(URL, 2) == 2
caches[URL].set("hits", 100, 600)
session = _session(URL)
session["user"] = "ada"
session.save()
key = session.session_key

network("cut")
session.flush()
assert _session(OTHER_URL, key)["user"] == "ada", "the network is not cut"
for url in SIDES:
    assert _allowed(url, 7) == 7
    assert [caches[url].incr("hits") for _ in range(3)] == [101, 102, 103]
    caches[url].set("page", url, 600)
    assert caches[url].get("page") == url

network("heal")
allowed = _allowed(URL, 2), _allowed(OTHER_URL, 10)
assert sum(allowed) == 20 - 2 - 7 - 7, allowed
for url in SIDES:
    assert caches[url].get_many(["hits", "page"]) == {"hits": 106, "page": OTHER_URL}
    assert "user" not in _session(url, key)
