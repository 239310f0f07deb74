"""Creates the session that the clients of a Redis port share."""

from __future__ import annotations

from collections.abc import Callable

from twisted_kvs.cluster.wiring import ClusterParts
from twisted_kvs.requests.session.gets import DirectGets
from twisted_kvs.requests.session.listings import SessionListings
from twisted_kvs.requests.session.parts import RedisSession
from twisted_kvs.requests.session.sets import SessionSets
from twisted_kvs.requests.session.steps import SessionSteps
from twisted_kvs.requests.session.transfer import SessionTransfer
from twisted_kvs.requests.session_past import SessionPast

from .requests import RequestParts


def open_session(
    cluster: ClusterParts, requests: RequestParts, on_lost: Callable[[], None]
) -> RedisSession:
    """
    Return the session for the clients of a new Redis port.

    :param on_lost: closes all connections, because early answers were lost.
    """
    routing, local, reading = requests.routing, requests.local, requests.reading
    writing, redis = requests.writing, requests.redis
    past = SessionPast(cluster.replica, reading.settler)
    local.unsettled.call_when_settled(past.learn_settled)
    local.unsettled.call_when_lost(past.forget_written)
    local.unsettled.call_when_lost(on_lost)
    return RedisSession(
        past=past,
        steps=SessionSteps(
            runtime=cluster.runtime,
            past=past,
            door=local.door,
            in_flight=routing.in_flight,
            coalescer=writing.coalescer,
            step_requests=redis.step_requests,
            step_routes=redis.step_routes,
            direct_reads=reading.direct_reads,
            writes_wait_for_commit=reading.settler.writes_wait_for_commit,
        ),
        sets=SessionSets(
            runtime=cluster.runtime,
            past=past,
            door=local.door,
            sites=cluster.members.sites,
            in_flight=routing.in_flight,
            writes=writing.writes,
            coalescer=writing.coalescer,
            direct_reads=reading.direct_reads,
            settler=reading.settler,
        ),
        gets=DirectGets(past, local.door, reading.direct_reads),
        listings=SessionListings(
            past, reading.reads, redis.step_routes, redis.barriers
        ),
        transfer=SessionTransfer(
            past=past,
            door=local.door,
            members=cluster.members,
            replica=cluster.replica,
            reads=reading.reads,
            barriers=redis.barriers,
        ),
    )
