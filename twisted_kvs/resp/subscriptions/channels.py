"""
The pub/sub subscriptions at one node, and the delivery of messages to them.

As in Redis, nothing is kept for a client that is not connected.

Rule: R36, pub/sub and keyspace notifications.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from twisted_kvs.commands.channel_names import SHARD, hears_events
from twisted_kvs.commands.replies import Pushed, RedisError, Reply
from twisted_kvs.core.keys.globs import Matcher, matcher
from twisted_kvs.core.messages.peer import CountSubscribers, SubscriberCounts
from twisted_kvs.core.payload import Payload
from twisted_kvs.node_api import NodeApi
from twisted_kvs.requests.session_past import SessionPast
from twisted_kvs.runtime.turn_budget import TurnBudget

from .notifications import Notifications

CHANNELS_MAX = 1000
"""Limit for the channels and patterns of one client."""
NAMES_MAX, PATTERNS_MAX = 100_000, 5000
"""Limits for the different channels and patterns of a node.  Each message is compared
with each pattern."""
LISTED_BYTES_MAX = 8 * 2**20
"""Limit for the names that a node lists for PUBSUB; all of its patterns fit."""

Deliver = Callable[[Reply], None]


class Channels:
    """The pub/sub channels and patterns at one node, with their subscribers."""

    def __init__(self, node: NodeApi, session: SessionPast, turn: TurnBudget) -> None:
        self._session, self._turn = session, turn
        self._names: dict[bytes, dict[Deliver, None]] = {}
        self._patterns: dict[bytes, dict[Deliver, None]] = {}
        self._matchers: dict[bytes, Matcher] = {}
        self._keyspace_count = 0
        """How many of the channels and patterns need keyspace notifications."""
        self.notifications = Notifications(node, self.hear)
        node.pubsub.attach(self)

    def __len__(self) -> int:
        """Return the number of channels and patterns."""
        return len(self._names) + len(self._patterns)

    @property
    def pattern_count(self) -> int:
        return len(self._patterns)

    def check(self, names: Collection[bytes], *, pattern: bool) -> None:
        """Raise an error if the node would have too many channels or patterns."""
        table = self._patterns if pattern else self._names
        limit, unit = (PATTERNS_MAX, "patterns") if pattern else (NAMES_MAX, "channels")
        if len(table) + sum(name not in table for name in names) > limit:
            raise RedisError(f"ERR the limit is {limit} {unit} for a node")

    async def join(self, name: bytes, deliver: Deliver, *, pattern: bool) -> None:
        """
        Subscribe a client to a channel or pattern; ``deliver`` gets its messages.

        :raises KVSError: if the subscription needs keyspace notifications, and the
            change feed cannot be read.
        """
        await self._turn.wait_for_time()
        is_keyspace = hears_events(name, pattern=pattern)
        table = self._patterns if pattern else self._names
        try:
            if is_keyspace:
                await self.notifications.start()
            if name not in table:
                # Check again: other clients may have subscribed meanwhile.
                self.check([name], pattern=pattern)
                table[name] = {}
                self._keyspace_count += is_keyspace
                if pattern:
                    self._matchers[name] = matcher(name)
            table[name][deliver] = None
        finally:
            if is_keyspace and not self._keyspace_count:
                self.notifications.stop()

    def leave(self, name: bytes, deliver: Deliver, *, pattern: bool) -> None:
        """Unsubscribe a client from a channel or pattern."""
        table = self._patterns if pattern else self._names
        del table[name][deliver]
        if table[name]:
            return
        del table[name]
        if pattern:
            del self._matchers[name]
        if hears_events(name, pattern=pattern):
            self._keyspace_count -= 1
            if not self._keyspace_count:
                self.notifications.stop()

    def listeners(self, name: bytes) -> list[tuple[Deliver, list[bytes]]]:
        """
        List the subscribers of a channel, each with the first fields of its ``message``
        or ``pmessage`` reply.
        """
        entries = [(one, [b"message", name]) for one in self._names.get(name, ())]
        for pattern, matches in self._matchers.items():
            if matches(name):
                beginning = [b"pmessage", pattern, name]
                entries += [(one, beginning) for one in self._patterns[pattern]]
        return entries

    async def hear(self, channel: bytes, text: bytes, past: Payload) -> int:
        """
        Deliver a message to the subscribers at this node; return to how many.

        :param past: a causal payload; the subscribers' later reads see its writes.
        """
        await self._turn.wait_for_time()
        delivered, name = 0, channel.removeprefix(SHARD)
        if listeners := self._names.get(channel):
            kind = b"message" if name == channel else b"smessage"
            delivered += await self._deliver(listeners, [kind, name, text], past)
        for pattern, matches in list(self._matchers.items() if name == channel else ()):
            await self._turn.wait_for_time()
            if matches(channel) and (listeners := self._patterns.get(pattern)):
                message: list[Reply] = [b"pmessage", pattern, channel, text]
                delivered += await self._deliver(listeners, message, past)
        return delivered

    async def _deliver(
        self, listeners: dict[Deliver, None], message: list[Reply], past: Payload
    ) -> int:
        self._session.learn(past)
        delivered = 0
        for deliver in list(listeners):
            await self._turn.wait_for_time()
            # Skip a client that has unsubscribed: it would mistake the message for its
            # next reply.
            if deliver in listeners:
                deliver(Pushed(message))
                delivered += 1
        return delivered

    async def count(self, question: CountSubscribers) -> SubscriberCounts:
        """Count this node's subscribers for a PUBSUB command."""
        table = self._patterns if question.of_patterns else self._names
        matches = matcher(question.matching)
        is_shard = (question.names or [question.matching])[0].startswith(SHARD)
        counts, size = {}, 0
        for name in question.names or list(table):
            await self._turn.wait_for_time()
            if name in table and matches(name) and name.startswith(SHARD) == is_shard:
                counts[name] = len(table[name])
                size += len(name)
                if size > LISTED_BYTES_MAX:
                    return SubscriberCounts({}, complete=False)
        return SubscriberCounts(counts)
