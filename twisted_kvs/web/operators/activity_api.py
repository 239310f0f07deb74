"""
Recent request rates and replication lag, for the web UI: ``GET /kvs/activity``.

The node takes the samples itself, so an operator who opens the web UI after an incident
still sees the incident.  For longer times there is ``/metrics``.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

import msgspec
from twisted.internet.defer import Deferred, ensureDeferred

from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.limits.refused_commands import Refusal
from twisted_kvs.metrics import Kind, RequestMetrics
from twisted_kvs.node_api import NodeApi
from twisted_kvs.web.api import Answer
from twisted_kvs.web.messages.bodies import Success, to_json
from twisted_kvs.web.messages.parsing import parse_query
from twisted_kvs.web.port.request import HttpRequest

SAMPLE_S = 2.0
SAMPLES_KEPT = 150
LISTING_PAUSE_FACTOR = 200
"""If counting needs a listing of the keys, the next listing waits this many times as
long as the last listing took.  The web UI stays open for days, and should use only half
a percent of the time."""
_WRITES = (Kind.PUT, Kind.DELETE, Kind.BATCH, Kind.BULK)
_SERVER_ERROR = 500


class ActivitySample(msgspec.Struct, frozen=True, kw_only=True):
    """
    One sample of a node's activity: its HTTP and Redis requests per second since the
    previous sample, and its replication lag.  Key listings and the change feed are not
    counted.
    """

    ago_s: float
    reads: float
    writes: float
    failed: float
    """Reads and writes per second that got a status of 500 or more."""
    lag_s: float | None
    """Age of the oldest write of this node that another replica has not confirmed; null
    if there is no other replica."""


class DatabaseCount(msgspec.Struct, frozen=True, kw_only=True):
    """How many keys of a database have a value, and how many have a TTL."""

    db: int
    keys: int
    expiring: int


class RecentActivity(Success, frozen=True, kw_only=True):
    """The answer of ``GET /kvs/activity``."""

    samples: list[ActivitySample]
    """The samples of request rates and replication lag, the oldest first."""
    databases: list[DatabaseCount] | None
    """Key counts of the non-empty databases; null unless the token may read all
    keys."""
    counted_s_ago: float | None
    """Age of the key counts; null until the node has counted all keys."""
    refused: list[Refusal] = []
    """The Redis commands that were refused since the start, the most frequent first."""


class _Totals(NamedTuple):
    at: float
    reads: int
    writes: int
    failed: int


class ActivityApi:
    """
    Samples a node's request rates and replication lag, and answers with the samples.
    """

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._last: _Totals | None = None
        self._samples: deque[tuple[float, ActivitySample]] = deque(maxlen=SAMPLES_KEPT)

    def sample(self, requests: RequestMetrics) -> None:
        """Record request rates and replication lag; call this every ``SAMPLE_S``."""
        node, last = self._node, self._last
        self._last = now = _count_requests(requests, node.runtime.now())
        if last is None or now.at <= last.at:
            return
        seconds = now.at - last.at
        lags = node.peer_status.lags_s().values()
        sample = ActivitySample(
            ago_s=0.0,
            reads=round((now.reads - last.reads) / seconds, 1),
            writes=round((now.writes - last.writes) / seconds, 1),
            failed=round((now.failed - last.failed) / seconds, 1),
            lag_s=max([round(s, 3) for s in lags], default=None),
        )
        self._samples.append((now.at, sample))

    def answer(self, request: HttpRequest, refused: list[Refusal]) -> Deferred[Answer]:
        """Return the samples, the number of keys, and the refused Redis commands."""
        parse_query(request.query)
        token = request.token
        return ensureDeferred(self._describe(token is None or token.reads_all, refused))

    async def _describe(self, with_keys: bool, refused: list[Refusal]) -> Answer:
        key_counter, databases, counted_at = self._node.key_counter, None, None
        if with_keys:
            counts = await key_counter.databases(
                EMPTY_PAYLOAD, rest=LISTING_PAUSE_FACTOR
            )
            counted_at = key_counter.counted_at
            databases = [
                DatabaseCount(db=db, keys=one.keys, expiring=one.expiring)
                for db, one in counts.items()
            ]
        now = self._node.runtime.now()
        body = RecentActivity(
            samples=[
                msgspec.structs.replace(sample, ago_s=round(now - at, 1))
                for at, sample in self._samples
            ],
            databases=databases,
            counted_s_ago=None if counted_at is None else round(now - counted_at, 1),
            refused=refused,
        )
        return Answer(200, to_json(body))


def _count_requests(requests: RequestMetrics, now: float) -> _Totals:
    # Leave out listings and the change feed: the web UI requests them all the time.
    reads = list(requests.kinds[Kind.GET].statuses.items())
    writes = [one for kind in _WRITES for one in requests.kinds[kind].statuses.items()]
    return _Totals(
        now,
        sum(count for _, count in reads),
        sum(count for _, count in writes),
        sum(count for status, count in reads + writes if status >= _SERVER_ERROR),
    )
