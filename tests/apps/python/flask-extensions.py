"""Flask-Session, Flask-Caching and Flask-Limiter in one application."""

from common import MANY, URL, in_threads, token
from flask import Flask, request, session
from flask_caching import Cache
from flask_limiter import Limiter
from flask_session import Session
from redis import Redis

app = Flask(__name__)
app.config.update(CACHE_TYPE="RedisCache", CACHE_REDIS_URL=URL)
app.config.update(SESSION_TYPE="redis", SESSION_REDIS=Redis.from_url(URL))
Session(app)
cache = Cache(app)


@app.route("/", methods=["GET", "POST", "DELETE"])
def _account():
    if request.method == "POST":
        session["user"] = "ada"
    elif request.method == "DELETE":
        session.clear()
    return session.get("user", "")


@cache.memoize(600)
def _report():
    return token()


browser = app.test_client()
browser.post("/")
with app.app_context():
    first = _report()
    assert _report() == first
    cache.delete_memoized(_report)
    assert _report() != first
    rows = {f"row:{n}": n for n in range(MANY)}
    cache.set_many(rows)
    assert cache.get_dict(*rows) == rows
    assert cache.clear()
    assert set(cache.get_many(*rows)) == {None}

assert browser.get("/").text == "ada", "clearing the cache keeps the sessions"
thief = app.test_client()
thief.set_cookie("session", browser.get_cookie("session").value)
browser.delete("/")
assert not thief.get("/").text


def _allowed(strategy):
    limited = Flask(strategy)
    limited.get("/")(token)
    limiter = Limiter(
        lambda: strategy, default_limits=["20/day"], storage_uri=URL, strategy=strategy
    )
    limiter.init_app(limited)
    statuses = in_threads(lambda n: limited.test_client().get("/").status_code, 80)
    return statuses.count(200), statuses.count(429)


assert _allowed("fixed-window") == (20, 60)
assert _allowed("sliding-window-counter") == (20, 60)
