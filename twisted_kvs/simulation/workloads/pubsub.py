"""
Redis clients that publish and subscribe at all nodes.

Subscribers stay for the rest of a history, so they also get what comes late.

Rule: R36, pub/sub and keyspace notifications.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import count
from random import Random

from twisted_kvs.simulation.checks.deliveries import Message, demand_once_in_order
from twisted_kvs.simulation.checks.refusals import Requires
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.promises import NO_DELIVERY, SETTLED_S, STALE
from twisted_kvs.simulation.excuses.reply_limits import TRIPS
from twisted_kvs.simulation.model.linearizability import RaceCall, Words
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.redis_calls import RacingClient
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient

from .concurrent_clients import ConcurrentClients

CHANNEL, PATTERN = "news", "n*"
SUBSCRIPTIONS = (("SUBSCRIBE", CHANNEL), ("PSUBSCRIBE", PATTERN))
PUBLISHERS, PIPELINES = 3, 3
"""The clients of one ``publish``, and the pipelines that each sends."""
ARRIVAL_S = 0.5
"""The time in which a message must arrive if its publisher does not wait for that."""
_FORMS = (
    "alone",
    "alone",
    "pipeline",
    "after a write",
    "transaction",
    "spoilt",
    "script",
)


@dataclass(slots=True)
class _Subscription:
    process: Process
    redis: SimulatedRedisClient
    heard: list[str] = field(default_factory=list)


class PubSubClients:
    """Publishers and subscribers, and the checks of their messages."""

    def __init__(self, testbed: Testbed) -> None:
        self._testbed = testbed
        self._tick, self._serial = count().__next__, count(1).__next__
        self._subscriptions: dict[tuple[int, Words], _Subscription] = {}
        """By boot id and subscribing command."""
        self._messages: dict[str, Message] = {}
        self._readers: dict[Process, RacingClient] = {}
        """The client of each process that reads a key as soon as a message announces
        it."""
        self._reads: list[tuple[Message, RaceCall, Process]] = []

    @operation
    def publish(self, draw: int) -> None:
        """Clients at several nodes publish, and subscribers at all nodes listen."""
        rng = Random(draw)
        crowd = ConcurrentClients(self._testbed, self._tick)
        began, awake = self._testbed.cluster.clock.seconds(), crowd.awake()
        if not awake:
            return
        # First receive what an earlier round has sent, perhaps in a partition.
        self._listen()
        for listener in self._subscriptions.values():
            if listener.redis.closed and listener.process in awake:
                listener.redis.hang_up()  # Else its node would go on counting it.
        for process in awake:
            for words in SUBSCRIPTIONS[: rng.choice((1, 1, 2))]:
                self._subscribe(process, words)
            readonly = [[RaceCall((("READONLY",),))]] * rng.choice((0, 1, 1))
            self._readers[process] = crowd.add(process, readonly)
        old_count = len(self._messages)
        for process in rng.choices(awake, k=PUBLISHERS):
            client, forms = self._serial(), rng.choices(_FORMS, k=PIPELINES)
            crowd.add(process, [self._pipeline(f, process, client) for f in forms])
        # Publishers do not wait for other sites, whose subscribers read, too.
        crowd.run(self._listen, least_s=3 * self._testbed.cluster.network.round_trip_s)
        self._check_round([*self._messages.values()][old_count:], began)
        self._readers.clear()
        self._reads.clear()
        self.check()

    def check(self) -> None:
        """Check what no fault excuses: each message comes at most once, in order."""
        self._listen()
        with checking("messages"):
            heard = [one.heard for one in self._subscriptions.values()]
            demand_once_in_order(self._messages, heard)

    def _subscribe(self, process: Process, words: Words) -> None:
        old = self._subscriptions.get((process.boot_id, words))
        if old is not None and not old.redis.closed:
            return
        redis, sent = self._testbed.connect(process), self._testbed.timeline.now
        reply = redis.ask(*words)
        if not self._testbed.monitor.refusals.check(
            process.name, reply, sent=sent, needs=Requires.NOTHING, what=words
        ):
            self._subscriptions[process.boot_id, words] = _Subscription(process, redis)

    def _pipeline(self, form: str, process: Process, client: int) -> list[RaceCall]:
        """Return a pipeline that publishes one message, or three."""
        if form == "pipeline":
            lone = [self._pipeline("alone", process, client) for _ in range(3)]
            return [call for calls in lone for call in calls]
        number = self._serial()
        text, key = f"message {number}", f"note{number}"
        write, publish = ("SET", key, text), ("PUBLISH", CHANNEL, text)
        before: list[Words] = []
        call = RaceCall((publish,), is_transaction=form == "spoilt")
        if form == "after a write":
            before = [write]
        elif form == "spoilt":
            before = [("WATCH", key), write]
        elif form == "transaction":
            call = RaceCall((write, publish), is_transaction=True)
        elif form == "script":
            call = RaceCall((("EVAL", "announce", "1", key, text, CHANNEL),))
        written = None if form == "alone" else key
        message = Message(text, call, process.boot_id, client, number, written)
        self._messages[text] = message
        return [*(RaceCall((words,)) for words in before), call]

    def _listen(self) -> None:
        """Receive this time step's messages, and read the keys that they announce."""
        for listener in self._subscriptions.values():
            for reply in listener.redis.received():
                if not isinstance(reply, list) or not reply[0].endswith(b"message"):
                    continue
                listener.heard.append(text := reply[-1].decode())
                self._testbed.verdicts.count("messages: once, in order")
                message = self._messages.get(text)
                reader = self._readers.get(listener.process)
                if message and message.key and reader:
                    read = RaceCall((("GET", message.key),))
                    self._reads.append((message, read, listener.process))
                    reader.pipelines.append([read])

    def _check_round(self, messages: list[Message], began: float) -> None:
        """
        Check what holds between healthy nodes: every subscriber gets every message, and
        can then read what the publisher wrote before.
        """
        testbed, since = self._testbed, began - SETTLED_S
        self._check_reads(began)
        self._readers.clear()
        sent = [message for message in messages if not message.has_failed]

        def missed() -> list[tuple[str, str]]:
            self._listen()
            healthy = self._healthy(NO_DELIVERY, since)
            return [
                (listener.process.name, message.text)
                for listener in self._open_subscriptions()
                for message in sent
                if {listener.process.boot_id, message.origin} <= healthy
                and message.text not in listener.heard
            ]

        if missed():
            travel_s = TRIPS * testbed.cluster.network.round_trip_s
            testbed.cluster.advance(ARRIVAL_S + travel_s, until=lambda: not missed())
        excuse = testbed.timeline.find(NO_DELIVERY, since=since)
        with checking("messages"):
            assert not (testbed.monitor.is_strict and missed()), f"missed: {missed()}"
            if testbed.verdicts.judges("messages: delivery", excuse):
                for message in sent:
                    self._demand_counted(message)

    def _healthy(self, causes: Iterable[Cause], since: float) -> set[int]:
        """Return the boot ids of the processes whose clients have no excuse."""
        find = self._testbed.timeline.find
        return {
            process.boot_id
            for process in self._testbed.cluster.processes
            if not find(causes, since=since, clients=[process.name])
        }

    def _check_reads(self, began: float) -> None:
        testbed, since = self._testbed, began - SETTLED_S
        excuse = testbed.timeline.find(STALE, since=since)
        healthy = self._healthy(STALE, since)
        for message, read, process in self._reads:
            is_replica = testbed.timeline.has_all_data(process, since=since)
            is_due = is_replica and {process.boot_id, message.origin} <= healthy
            if testbed.verdicts.judges(
                "messages: writes first", None if is_due else excuse
            ) and not testbed.monitor.evictions.any_since(began, [message.key or ""]):
                with checking("messages"):
                    assert read.reply == message.text.encode(), (
                        f"after {message.text!r}: {read}"
                    )

    def _open_subscriptions(self) -> list[_Subscription]:
        processes = self._testbed.cluster.processes
        return [
            listener
            for listener in self._subscriptions.values()
            if listener.process in processes and not listener.redis.closed
        ]

    def _demand_counted(self, message: Message) -> None:
        counted = listening = self._open_subscriptions()
        if message.call.commands[0][0] == "EVAL":
            return  # PUBLISH returns 0 in a script.
        cluster = self._testbed.cluster
        if cluster.sites:
            together = self._testbed.monitor.sites.are_together
            [at] = (p.name for p in cluster.processes if p.boot_id == message.origin)
            counted = [one for one in listening if together(one.process.name, at)]
        elif cluster.settings.redis_local:
            counted = [
                one for one in listening if one.process.boot_id == message.origin
            ]
        else:
            message.is_awaited = True
        assert message.count == len(counted), f"{len(counted)} have got {message.call}"
