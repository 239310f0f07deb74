"""
Admission control: a port's limits and counters, which health checks and metrics read.

Invariant: every counted request is released once, whether it was answered, refused or
disconnected.  So all counters are zero when no request is in progress.  Peers have a
budget of their own, so that a cluster converges even if clients overload it.

Requests that wait in sockets cannot be counted.  So ``LoadShedder`` limits how long
HTTP clients are served after one poll of the sockets.  Requests that are read after
that time have waited at least as long.  They get 503 at once, because a node promises
to answer each request within a second.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Iterator

from attrs import define
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twisted_kvs.core.errors import KVSError, Overloaded
from twisted_kvs.core.reply_room import ReplyRoom
from twisted_kvs.core.settings import MIB, Settings
from twisted_kvs.metrics import Metric, RequestMetrics, gauge, metrics_of
from twisted_kvs.runtime.freezes import Freezes

from .connection_limit import ConnectionLimit, CountedConnection
from .refused_commands import RefusedCommands
from .refused_writes import RefusedWrites

PEER_REQUESTS_MAX = 1024
"""Limit for peers' requests in flight; fixed, and far above any need."""
SMALL_BODY_BYTES = 64 * 1024
"""A body up to this size, such as most gossip, passes while large ones are refused."""
LOADS_MAX = 16
"""Limit for concurrent bulk loads, whose bodies are read while they arrive.  Each takes
a few MiB, and more of them at once would not be faster."""
TOO_LATE = "overloaded: this node gets more requests than it can answer in time"
TURN_MIN_S = 0.025
"""The least time for serving HTTP clients in one reactor turn, under lasting
overload."""
TURN_S = 0.2
"""The most time for serving HTTP clients in one reactor turn; later requests get 503.
A request may wait for one turn, for the rest of the next, and for the disk.  With 0.5 s
for the disk, its answer takes less than the promised second."""
STRANGERS_LOG_S = 60.0

_log = Logger()


@define(eq=False)
class BoundedCounter:
    """Counts the use of a resource, and raises ``Overloaded`` above its limit."""

    _limit: int
    _unit: str
    """Names the unit in the error message."""
    used: int = 0
    """
    The amount in use.  A caller adds to it directly if it has checked before, or must
    not fail.
    """

    @property
    def is_half_used(self) -> bool:
        return self.used > self._limit // 2

    def check(self, amount: int) -> None:
        """Raise ``Overloaded`` if ``amount`` would exceed the limit."""
        if self.used + amount > self._limit:
            raise Overloaded(
                f"overloaded: the limit of {self._limit} {self._unit} is reached"
            )

    def take(self, amount: int) -> None:
        self.check(amount)
        self.used += amount

    def give_back(self, amount: int) -> None:
        self.used -= amount
        assert self.used >= 0


class BodyCounter(BoundedCounter):
    """Counts request bodies; several large ones may have a lower limit than one."""

    def __init__(self, bytes_max: int, several_bytes_max: int | None) -> None:
        super().__init__(bytes_max, "bytes for request bodies")
        self._several_bytes_max = several_bytes_max

    def check(self, amount: int, *, own: int = 0) -> None:
        """:param own: the bytes of the same body that are counted already."""
        super().check(amount)
        limit = self._several_bytes_max
        if limit is None or self.used + amount <= limit:
            return
        if own + amount > SMALL_BODY_BYTES and self.used - own > MIB:
            raise Overloaded(
                f"overloaded: the limit of {limit} bytes for several large request "
                "bodies is reached, since this node has little memory"
            )


class LoadShedder:
    """Load shedding: limits how long HTTP clients are served in one reactor turn."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._began: float | None = None
        self._budget_s = TURN_S
        self._is_overloaded = False

    @property
    def spent(self) -> bool:
        """Whether this turn has taken so long that further requests are refused."""
        began = self._began
        return began is not None and self._clock.seconds() - began > self._budget_s

    def check(self) -> None:
        """
        Admit a request, or raise ``Overloaded`` if this turn's time is used up.

        A turn's time counts from its first request.
        """
        now = self._clock.seconds()
        if self._began is None:
            self._began = now
            # Runs before the reactor polls its sockets again.
            self._clock.callLater(0, self._end_turn)
        elif now - self._began > self._budget_s:
            raise Overloaded(TOO_LATE)

    def shorten_next(self) -> None:
        """
        Halve the next turn's time, because too many requests are in flight.

        A write needs several turns until its answer, so long turns would make it late.
        """
        self._is_overloaded = True

    def _end_turn(self) -> None:
        # A burst is served in one long turn.  Under lasting overload, short turns serve
        # as many requests, and none of them waits for long.
        if self.spent or self._is_overloaded:
            self._budget_s = max(self._budget_s / 2, TURN_MIN_S)
        else:
            self._budget_s = min(self._budget_s * 1.25, TURN_S)
        self._began, self._is_overloaded = None, False


class RequestBudget:
    """Limits for the requests in flight, of clients, of peers or of shops."""

    def __init__(
        self,
        requests_max: int,
        body_bytes_max: int,
        unit: str = "requests at once",
        *,
        several_bytes_max: int | None = None,
    ) -> None:
        self.requests = BoundedCounter(requests_max, unit)
        """The requests in flight, each from the end of its headers to its answer."""
        self.body_bytes = BodyCounter(body_bytes_max, several_bytes_max)
        """The bytes of request bodies in flight: received, or announced by
        ``Content-Length``."""

    def check(self, body_bytes: int) -> None:
        """
        Check whether one more request fits.

        :param body_bytes: length of its body; 0 if it is unknown.
        :raises Overloaded: if it does not fit.
        """
        self.requests.check(1)
        if body_bytes:
            self.body_bytes.check(body_bytes)

    def enter(self, body_bytes: int) -> None:
        self.requests.used += 1
        self.body_bytes.used += body_bytes

    def leave(self, body_bytes: int) -> None:
        self.requests.give_back(1)
        if body_bytes:
            self.body_bytes.give_back(body_bytes)


class PortState:
    """
    The limits, counters and drain flag for a node's incoming requests.

    The port and the operations behind it share it, so it is created before both.
    """

    def __init__(
        self,
        settings: Settings,
        clock: IReactorTime,
        freezes: Freezes | None = None,
        reply_room: ReplyRoom | None = None,
    ) -> None:
        """
        :param freezes: those of the node, if it has peers that could show any.
        :param reply_room: that of the node; None for a port without a node.
        """
        self.settings, self.freezes = settings, freezes or Freezes(clock.seconds)
        self.turn, memory = LoadShedder(clock), settings.memory
        self.header_bytes = BoundedCounter(
            memory.headers_bytes, "bytes for incomplete request headers"
        )
        self.answers = BoundedCounter(memory.answers_bytes, "bytes for unread answers")
        self.reply_room = reply_room or ReplyRoom(memory)
        self.reply_room.count_unread(lambda: self.answers.used)
        bytes_max = settings.body_bytes_in_flight_max
        several = settings.several_bodies_bytes_max
        self.clients = RequestBudget(
            settings.requests_in_flight_max, bytes_max, several_bytes_max=several
        )
        self.peers = RequestBudget(
            PEER_REQUESTS_MAX, bytes_max, several_bytes_max=several
        )
        # A shop's slow upload holds a connection, but costs the node little time.
        self.shops = RequestBudget(
            settings.connections_max // 2, bytes_max, "requests of shops in progress"
        )
        self.loads = RequestBudget(LOADS_MAX, sys.maxsize, "bulk loads at once")
        self.streams = BoundedCounter(settings.streams_max, "streams at once")
        self.connection_limit = ConnectionLimit(settings.connections_max)
        self.requests = RequestMetrics()
        self.refused_writes = RefusedWrites(clock)
        self.refused_commands = RefusedCommands()
        self.draining = False
        """Whether the node reports that it is not ready, because it will stop."""
        self._clock, self._logged_at = clock, -math.inf

    def log_refusal(self, error: KVSError) -> None:
        """
        Log that a stranger was refused, at most once in ``STRANGERS_LOG_S``.  If that
        was a client after all, its library may not show the error.
        """
        if (now := self._clock.seconds()) - self._logged_at >= STRANGERS_LOG_S:
            self._logged_at = now
            _log.warn("refused a client: {reason}", reason=str(error))

    def admit(
        self, connection: CountedConnection, budget: RequestBudget, body_bytes: int
    ) -> None:
        """Check whether a request of a client may begin, or raise ``Overloaded``."""
        self.turn.check()
        if budget.requests.used >= self.settings.requests_in_flight_max:
            self.turn.shorten_next()
        self.check_room(connection, budget, body_bytes)

    def check_room(
        self, connection: CountedConnection, budget: RequestBudget, body_bytes: int
    ) -> None:
        """
        Raise ``Overloaded`` if a limit of connections, memory or requests is reached.

        Unlike ``admit``, it ignores how long this reactor turn has taken.
        """
        if self.connection_limit.over_limit:
            self.connection_limit.check(connection)
        if self.answers.used:
            self.answers.check(1)
        budget.check(body_bytes)

    def drain(self) -> None:
        """
        Begin a graceful shutdown: report not ready, so that clients go elsewhere.

        Each client connection closes after its next answer.

        Streams and bulk loads end within a second.
        """
        self.draining = True

    def metrics(self) -> Iterator[Metric]:
        yield from metrics_of(
            [self.requests, self.refused_writes, self.refused_commands]
        )
        yield gauge(
            "kvs_requests_in_flight",
            "Requests whose headers have arrived and which are not answered yet.",
            {
                "clients": self.clients.requests.used + self.shops.requests.used,
                "peers": self.peers.requests.used,
            },
            "asker",
        )
        yield gauge(
            "kvs_memory_limit_bytes",
            "The memory that this process has, from which its limits follow.",
            self.settings.memory.process_bytes,
        )
        yield gauge(
            "kvs_connections",
            "Open connections to this node's port.",
            self.connection_limit.open_count,
        )
        yield gauge(
            "kvs_streams", "Streams that are open to clients.", self.streams.used
        )
        yield gauge(
            "kvs_bulk_loads", "Bulk loads in progress.", self.loads.requests.used
        )
