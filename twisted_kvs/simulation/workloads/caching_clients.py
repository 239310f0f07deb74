"""
Redis clients that cache keys until their node invalidates them.

They stay while the next operations of a history write and inject faults.  A cached
value must be invalidated once the replica that serves the feed shows another value.  A
proxy may use any replica, and so may a replica that cannot store writes.  Their clients
must be told once all replicas show another value.

Rules: R25, staleness; R51, client-side caching.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

from twisted_kvs.core.values import DAMAGED, from_stored, merges
from twisted_kvs.core.versions import visible
from twisted_kvs.resp.subscriptions.tracking import CHECK_S
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.testbed import POLL_S, Testbed, operation
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
    encode_command,
)
from twisted_kvs.simulation.world.values import durable_values

from .clients import Clients

INVALIDATION_S = 2 * CHECK_S + 1.0
"""The promised time limit, plus a second for a message that is on its way."""
STAY_S, READS = 3.0, 8
"""A client leaves after this time, once none of its values is obsolete.  It reads an
invalidated key again at once, but at most ``READS`` times in all."""


@dataclass(slots=True, eq=False)
class _Cache:
    process: Process
    redis: SimulatedRedisClient
    until: float
    awaited: deque[str] = field(default_factory=deque)
    """The key of each unanswered command; empty for other commands than GET."""
    reads: int = 0
    values: dict[str, object] = field(default_factory=dict)
    obsolete_since: dict[str, float] = field(default_factory=dict)
    checked_at: float = 0.0


class CachingClients:
    """Clients with CLIENT TRACKING, and the check of their caches."""

    def __init__(self, testbed: Testbed, clients: Clients) -> None:
        self._testbed, self._clients = testbed, clients
        self._cluster = testbed.cluster
        self._caches: list[_Cache] = []

    @operation
    def cache(self, client: int, node: int, other: int, key: int) -> None:
        """A client caches all keys, while another client writes at some node."""
        if (process := self._testbed.awake(node)) is None:
            return
        redis = self._testbed.connect(process)
        cache = _Cache(process, redis, self._cluster.clock.seconds() + STAY_S)
        self._caches.append(cache)
        self._send(cache, "", "HELLO", "3")
        self._send(cache, "", "CLIENT", "TRACKING", "ON")
        self._read(cache, self._clients.keys)
        self._clients.put(client, other, key)
        # Wait for the replies: a node may pull from its peers for a connection's first
        # command, and that would delay the commands of the next operation.
        self._cluster.advance(
            INVALIDATION_S, until=lambda: not cache.awaited or cache not in self._caches
        )

    def on_time_step(self) -> None:
        """Let the clients receive, and check their caches."""
        for cache in list(self._caches):
            if not self._keeps_running(cache):
                self._leave(cache)

    def finish(self) -> None:
        """Wait until no cached value is obsolete; then the clients leave."""

        def are_current() -> bool:
            return not any(map(self._obsolete_keys, self._caches))

        if not are_current():
            self._cluster.advance(2 * INVALIDATION_S, until=are_current)
        for cache in list(self._caches):
            self._leave(cache)

    def _leave(self, cache: _Cache) -> None:
        self._caches.remove(cache)
        if cache.process in self._cluster.processes:
            self._testbed.deliver(cache.process, cache.redis.hang_up)

    def _keeps_running(self, cache: _Cache) -> bool:
        process, now = cache.process, self._cluster.clock.seconds()
        if process not in self._cluster.processes:
            return False
        if process.paused_at is not None:
            cache.obsolete_since.clear()
            return True
        if cache.redis.closed or not self._receive(cache):
            return False
        if now < cache.checked_at + POLL_S:
            return True
        cache.checked_at, earlier = now, cache.obsolete_since
        cache.obsolete_since = {
            k: earlier.get(k, now) for k in self._obsolete_keys(cache)
        }
        for key, since in cache.obsolete_since.items():
            if now - since > INVALIDATION_S:
                value = cache.values[key]
                text = f"a client of {process.name} still caches {key} = {value!r}"
                raise Violation("caches", text)
        return now < cache.until or bool(cache.obsolete_since)

    def _receive(self, cache: _Cache) -> bool:
        """Apply replies and invalidations; return False if tracking was refused."""
        for reply in cache.redis.received():
            if isinstance(reply, list):
                keys = [name.decode() for name in reply[1] or ()] or list(cache.values)
                self._testbed.verdicts.count("caches")
                for key in keys:
                    cache.values.pop(key, None)
                    cache.obsolete_since.pop(key, None)
                self._read(cache, keys)
                continue
            key, is_refused = cache.awaited.popleft(), isinstance(reply, RefusedCommand)
            if is_refused and not key:
                return False
            if key and not is_refused:
                cache.values[key] = reply
        return True

    def _read(self, cache: _Cache, keys: Sequence[str]) -> None:
        for key in keys[: READS - cache.reads]:
            cache.reads += 1
            self._send(cache, key, "GET", key)

    def _send(self, cache: _Cache, key: str, *words: str) -> None:
        cache.awaited.append(key)
        write = partial(cache.redis.write, encode_command(*words))
        self._testbed.deliver(cache.process, write)

    def _obsolete_keys(self, cache: _Cache) -> list[str]:
        node = cache.process.node
        serves = node.replication.standing.serves and not node.committer.falls_behind
        copies = [cache.process] if serves else self._cluster.processes
        copies = [one for one in copies if one.node.members.is_replica]
        return [
            key
            for key, value in cache.values.items()
            if not any(self._may_show(one, key, value) for one in copies)
        ]

    def _may_show(self, process: Process, key: str, value: object) -> bool:
        version = visible(durable_values(process.node)(key))
        if version is None or version.value is None:
            return value is None
        if version.value == DAMAGED or merges(version.value):
            return True
        stored, expires = from_stored(version.value), version.expires
        # With a wrong clock, replicas disagree on whether the value has expired.
        if expires and self._testbed.timeline.find([Cause.WRONG_CLOCK], since=0):
            return value in (stored, None)
        has_expired = 0 < expires <= process.node.runtime.wall_us()
        return value == (None if has_expired else stored)
