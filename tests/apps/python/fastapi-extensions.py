"""fastapi-cache2 and slowapi in one application."""

from common import MANY, URL, patiently, token
from fastapi import FastAPI, Request
from fastapi.testclient import TestClient
from fastapi_cache import FastAPICache
from fastapi_cache.backends.redis import RedisBackend
from fastapi_cache.decorator import cache
from redis import Redis, asyncio
from slowapi import Limiter

app = FastAPI()
FastAPICache.init(RedisBackend(asyncio.from_url(URL)), prefix="pages")
limiter = Limiter(lambda: "ada", storage_uri=URL)


@app.get("/news")
@cache(expire=600)
async def _news():
    return token()


@app.delete("/news")
async def _clear():
    await FastAPICache.clear()


@app.get("/search")
@limiter.limit("5/day")
async def _search(request: Request):
    return []


redis = Redis.from_url(URL)
with TestClient(app) as browser:
    first = browser.get("/news").json()
    assert browser.get("/news").json() == first
    # One script deletes them one by one.
    redis.mset({f"pages:{n}": n for n in range(MANY)})
    patiently(lambda: browser.delete("/news"))
    assert redis.dbsize() == 0
    assert browser.get("/news").json() != first

    statuses = [browser.get("/search").status_code for _ in range(8)]
    assert statuses == [200] * 5 + [429] * 3, statuses
