"""The HTTP interface."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from itertools import islice

from ...wire import JSON
from ..jobs import (
    BATCH,
    VALUE,
    Job,
    Work,
    cut,
    scattered,
    singly,
    strings,
)
from ..stores import Store, fetch

WATCHERS = 4
CHANGE = b'"key":'
"""Each line of a feed that has a key contains this once."""


def jobs(n: int, calls: int) -> Iterator[Job]:
    """Use ``n`` keys."""
    job = partial(Job, in_redis=False)
    writes = [{"key": f"a/{i}", "value": VALUE} for i in range(n)]
    lines = "".join(f"{json.dumps(write)}\n" for write in writes)
    work = _requests([("/v1/bulk", lines)], _field("written"), "application/x-ndjson")
    yield job("bulk", "POST /v1/bulk", n, work)
    posts = [("/v1/batch", json.dumps({"writes": w})) for w in cut(writes[::2], BATCH)]
    yield job("batch", "POST /v1/batch", n // 2, _requests(posts, _field("result")))
    yield job("keys", "GET /v1/keys", n, _list_keys)
    work = _requests(
        [("/v1/keys?delimiter=/", None)] * (calls // 2), _field("prefixes")
    )
    yield job("folders", "GET /v1/keys of folders", calls // 2, work)
    copy = "/v1/watch?follow=false", None
    work = _requests([copy] * 2, lambda text: text.count(CHANGE))
    yield job("copy", "GET /v1/watch, first copy", 2 * n, work)
    work = partial(_write_watched, count=n // 2)
    yield job("watch", f"MSET with {WATCHERS} watchers", n // 2, work)
    gets = [(f"/kv-store/a/{i}", None) for i in scattered(calls, n)]
    yield job("get", "GET of one key", calls, _requests(gets, _field("value")))


def _requests(
    requests: Iterable[tuple[str, str | None]],
    read: Callable[[bytes], object],
    kind: str = JSON,
) -> Work:
    """Send each path with its body; the reply is what ``read`` finds in the answer."""

    def work(store: Store) -> Iterator[object]:
        with closing(store.http()) as connection:
            for path, body in requests:
                yield read(fetch(connection, path, body, kind))

    return work


def _field(name: str) -> Callable[[bytes], object]:
    return lambda text: json.loads(text)[name]


def _list_keys(store: Store) -> Iterator[object]:
    after: str | None = ""
    with closing(store.http()) as connection:
        while after is not None:
            page = json.loads(fetch(connection, f"/v1/keys?limit=1000&after={after}"))
            after = page["next"]
            yield from [(one["key"], one["value"]) for one in page["keys"]]


def _write_watched(store: Store, count: int) -> Iterator[object]:
    with ExitStack() as stack:
        feeds = []
        for _ in range(WATCHERS):
            connection = stack.enter_context(closing(store.http()))
            connection.request("GET", "/v1/watch?since=now")
            feeds.append(feed := connection.getresponse())
            feed.readline()
        # Without turns: a feed collects the changes of a short time.
        replies = list(singly(strings("b/", count))(store))
        changes = [
            islice((one for one in feed if CHANGE in one), count) for feed in feeds
        ]
        yield replies, [len(list(some)) for some in changes]
