"""
Cluster topology and pub/sub across all groups, for the Redis port.

Invariant: a silent process of another group delays a client once, briefly, and fails no
command.

Rules: G2, groups; G7, Redis Cluster.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_kvs.core.errors import TooLarge, Unanswered
from twisted_kvs.core.lru_cache import LruCache
from twisted_kvs.core.messages.peer import CountSubscribers
from twisted_kvs.node_api import NodeApi
from twisted_kvs.requests.session_past import SessionPast
from twisted_kvs.resp.topology.master import (
    PROBE_CACHE_S,
    PROBE_TIMEOUT_S,
    Address,
    Master,
)
from twisted_kvs.resp.topology.shards import Shard, Shards
from twisted_kvs.runtime.timer import Timer

from .catalogs import spread_libraries
from .connections import GroupConnections, Procedure, gather

SHARD: Procedure[Address, Shard] = Procedure("shard", Address, Shard)
PUBLISH: Procedure[tuple[bytes, bytes], int] = Procedure(
    "publish", tuple[bytes, bytes], int
)
SUBSCRIBERS: Procedure[CountSubscribers, dict[bytes, int]] = Procedure(
    "subscribers", CountSubscribers, dict[bytes, int]
)
MARGIN_S = 0.2
"""
When a process asks another group, that group may itself wait for a silent peer.  The
asking process waits this much longer.
"""
ADDRESSES_MAX = 16
"""Cache size for the shard list that Redis Cluster clients get: it is kept for each
local address at which clients connect, up to this many."""

_A = TypeVar("_A")
_R = TypeVar("_R")


class ConnectedShards(Shards):
    """Answers CLUSTER, PUBLISH and PUBSUB by asking the processes of all groups."""

    def __init__(
        self,
        connections: GroupConnections,
        node: NodeApi,
        master: Master,
        session: SessionPast,
    ) -> None:
        super().__init__(node, master, session)
        self._connections, self.slot_range = connections, connections.slot_range
        self._skipped_until = dict.fromkeys(connections.by_group, 0.0)
        """For each silent group, the time until which clients do not wait for it.  Any
        answer of the group resets the time."""
        self._answered_at = dict.fromkeys(connections.by_group, 0.0)
        self._shards_cache: LruCache[Address, tuple[float, list[Shard]]] = LruCache(
            ADDRESSES_MAX, size=lambda *_: 1
        )
        publish = super().publish
        connections.serve(SHARD, self._own_shard)
        connections.serve(PUBLISH, lambda message: publish(*message))
        connections.serve(SUBSCRIBERS, super().count)

    async def describe(self, reached: Address) -> list[Shard]:
        """
        Return the nodes of each group; the result is cached for ``PROBE_CACHE_S``.
        """
        now, number = self.node.runtime.now, self.slot_range.number
        until, shards = self._shards_cache.get(reached) or (0.0, [])
        if now() < until:
            return shards
        calls = self._ask_all(
            SHARD,
            lambda group: _with_port_offset(reached, group - number),
            wait_s=PROBE_TIMEOUT_S,
        )
        own = await self.master.shard(reached)
        answers = zip(self._connections.by_group, await calls, strict=True)
        shards = [shard or self._guess(own, group) for group, shard in answers]
        shards.insert(number, own)
        self._shards_cache.put(reached, (now() + PROBE_CACHE_S, shards))
        return shards

    async def _own_shard(self, reached: Address) -> Shard:
        return {} if self.master.obstacle() else await self.master.shard(reached)

    def _guess(self, own: Shard, group: int) -> Shard:
        """
        Guess the nodes of a group whose process is silent or not ready.

        Every machine has a process of that group, and each such process takes the
        group's commands.
        """
        others = [name for name in own if name != self.node.me]
        distance = group - self.slot_range.number
        return {name: _with_port_offset(own[name], distance) for name in others or own}

    def publish(self, channel: bytes, text: bytes) -> Awaitable[int]:
        """Let each group deliver to its subscribers; return the number of receivers."""
        # Publish in this group first, so that after an error no subscriber has the
        # message.
        own_count = super().publish(channel, text)
        wait_s = self.node.settings.read_try_s
        calls = self._ask_all(PUBLISH, lambda _: (channel, text), wait_s=wait_s)

        async def add_up() -> int:
            return await own_count + sum(filter(None, await calls))

        return add_up()

    async def count(self, question: CountSubscribers) -> Counter[bytes]:
        """Add up the subscribers of all groups that answer."""
        total = await super().count(question)
        wait_s = self.node.settings.read_try_s
        calls = self._ask_all(SUBSCRIBERS, lambda _: question, wait_s=wait_s)
        for counts in await calls:
            total.update(counts)
        return total

    async def spread_libraries(self) -> None:
        await spread_libraries(self._connections, self.node)

    def _ask_all(
        self,
        procedure: Procedure[_A, _R],
        argument: Callable[[int], _A],
        *,
        wait_s: float,
    ) -> Deferred[list[_R | None]]:
        """
        Call all other groups and return each result; None if it refuses, or is silent.

        :param wait_s: how long a group may wait for its peers.
        :raises TooLarge: if a group raises it, since the client must then ask for less.
        """
        return gather(
            [
                self._wait(n, self._connections.call(n, procedure, argument(n)), wait_s)
                for n in self._connections.by_group
            ]
        )

    def _wait(
        self, group: int, call: Deferred[_R], wait_s: float
    ) -> Deferred[_R | None]:
        """
        Return the result of a call; None if the group is silent.  Each answer to
        another call extends the wait, because that call may have been ahead in the
        queue.
        """
        runtime, limit_s = self.node.runtime, wait_s + MARGIN_S
        waiting: Deferred[_R | None] = Deferred()
        timer = Timer(runtime.clock)
        is_sent = not call.called  # An overloaded connection refuses at once.

        def expire(since: float) -> None:
            latest, now = self._answered_at[group], runtime.now()
            if latest > since:
                left_s = max(latest + limit_s - now, 0)
                timer.start(left_s, expire, latest)
            else:
                self._skipped_until[group] = now + runtime.settings.dead_after_s
                waiting.callback(None)

        def ended(result: _R | Failure) -> None:
            if not (isinstance(result, Failure) and result.check(Unanswered)):
                self._skipped_until[group] = 0.0
                if is_sent:
                    self._answered_at[group] = runtime.now()
            timer.cancel()
            if waiting.called:
                return
            if not isinstance(result, Failure):
                waiting.callback(result)
            elif result.check(TooLarge):
                waiting.errback(result)
            else:
                waiting.callback(None)

        if runtime.now() < self._skipped_until[group]:
            waiting.callback(None)
        else:
            timer.start(limit_s, expire, runtime.now())
        call.addBoth(ended)
        return waiting


def shards_of(
    connections: GroupConnections | None,
) -> Callable[[NodeApi, Master, SessionPast], Shards]:
    """Return the factory of a Redis port's ``Shards``; without groups, pass None."""
    return partial(ConnectedShards, connections) if connections else Shards


def _with_port_offset(address: Address, distance: int) -> Address:
    """
    Return the Redis address of the group whose number is higher by ``distance``.  The
    groups have consecutive ports.
    """
    return address[0], address[1] + distance
