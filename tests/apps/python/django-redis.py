"""django-redis: its cache, sessions on it, and its lock."""

from common import MANY, OTHER_URL, URL, check_lock, in_threads, patiently, token
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache, caches

here = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"{URL}/1"}
settings.configure(
    CACHES={
        "default": here,
        "other": here | {"LOCATION": f"{OTHER_URL}/1"},
        "sessions": here | {"LOCATION": f"{URL}/2"},
    },
    SECRET_KEY=token(),
    SESSION_CACHE_ALIAS="sessions",
)


def _either(n):
    return caches["other" if n % 2 else "default"]


session = SessionStore()
session["user"] = "ada"
session.save()

cache.set("hits", 0, 600)
counts = in_threads(lambda n: _either(n).incr("hits"), 200)
assert sorted(counts) == list(range(1, 201)), counts
assert 0 < cache.ttl("hits") <= 600

check_lock(lambda n: _either(n).lock("report", sleep=0.01))

patiently(lambda: cache.set_many({f"row:{n}": n for n in range(MANY)}, 600))
patiently(lambda: cache.delete_pattern("row:*", itersize=1000))
assert cache.keys("*") == ["hits"]
cache.clear()
assert cache.keys("*") == []

assert SessionStore(session.session_key)["user"] == "ada"
session.delete()
assert not session.exists(session.session_key)
