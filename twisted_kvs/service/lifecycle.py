"""
Starts and stops the parts of a node in order, and runs the gossip loop.

``tap.py`` builds a ``KVSService``, and ``twistd`` starts it: first the store, then the
ports, the node, and ``GossipService``, whose ``LoopingCall`` starts a round of gossip
twice a second.

The stop is the harder half.  One replica, the primary, runs the commands of all Redis
clients.  A client writes a key with ``SET k 1``, and then an operator restarts the
primary.  If it ended at once, the next primary might lack the write, and answer
``GET k`` with the old value.  Twisted's ``MultiService`` does not prevent that, because
it stops all its parts without waiting for one before the next.  So on SIGTERM,
``KVSService`` does this:

1. It drains: the node reports that it is not ready, but still answers, so that load
   balancers can send clients elsewhere.
2. It hands over: a primary waits until the next primary has all its writes, and a node
   with the last copy of the data until another replica has it.
3. It closes the ports, and answers the requests that it has accepted.
4. It confirms its pops.  A pop takes a job from a queue, and the primary puts that job
   back unless it hears that a client has got it.  The job would then run twice.
5. It stops gossip and the node, and closes the store.

Clients would suffer if steps 2 to 4 were cut short, so ``KVSService`` sets no limit for
their waits.  Each ends when its work is done or given up, or at a second signal.  All
the rest takes at most ``STOP_S`` after the drain.

Invariants:

* The ports open only after the store is open.
* If a node cannot start, its process ends with one line.
* An exception in a gossip round does not stop gossip.

``test_order`` in ``service/test_lifecycle.py`` checks the order of a stop.  The
handover is in ``docs/internals/protocol/redis-commands.md``.

Rule: R38, failover and handover.
"""

from __future__ import annotations

import os
import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import NoReturn, Protocol

from attrs import define
from twisted.application.service import IService, MultiService, Service
from twisted.internet.defer import (
    CancelledError,
    Deferred,
    DeferredList,
    ensureDeferred,
    maybeDeferred,
    succeed,
)
from twisted.internet.defer import TimeoutError as DeferredTimeoutError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall, deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.core.errors import CommitsMissing, KVSError, StoreRefused
from twisted_kvs.core.release import RELEASE
from twisted_kvs.core.replica.state import ReplicaState
from twisted_kvs.runtime.timer import Timer

from .announcing import show_endpoint
from .configuration.options import Configuration
from .configuration.variables import DRAIN_DEFAULT_S

STOP_S = 3.4
"""Time limit for a node's shutdown after the drain, without its three waits; the
interpreter needs the rest of 5 s to exit."""
LOG_WAIT_AFTER_S = 2.0
"""A stopping node logs what it waits for after this time."""
ANSWER_S = 1.0
"""
The time within which a request in progress is answered.  A stop gives each busy
connection at least this long.
"""
assert DRAIN_DEFAULT_S + STOP_S < 4.5, "a usual stop ends within 5 s"
HURRIED = "second signal to stop: the node waits no longer"


class NodeLife(Protocol):
    """The methods of a node that the services here call."""

    def start(self) -> None:
        """Start the node."""

    def beat(self) -> None:
        """Start the gossip exchanges that are due, and return at once."""

    def leave(self) -> None:
        """Begin to hand the role of primary to another replica, and return at once."""

    def confirm_pops(self) -> Deferred[None]:
        """Wait, before a shutdown, until the pops that clients got are confirmed."""

    def hand_over(self) -> Deferred[None]:
        """Wait, before a shutdown, until the next primary has this node's writes."""

    def stop(self) -> Deferred[None]:
        """Refuse new work; fires when acknowledged writes are safe."""


class StorageLife(Protocol):
    """The methods that open and close a store."""

    def open(self) -> ReplicaState | None:
        """Open the store and return the state of the last commit."""

    def close(self) -> Deferred[None]:
        """Finish the commit in progress, then close the store."""


Close = Callable[[], "Deferred[None]"]
"""A function that closes connections at shutdown.  If its Deferred is cancelled, it
waits for no more answers."""


class StartFailed(SystemExit, Exception):
    """
    Ends a process that cannot start, with one line and exit status 1.

    It is also an ``Exception``, because ``twistd`` catches only those while its daemon
    starts.  After a plain ``SystemExit`` the parent process would wait forever.
    """


class StartCheck(Service):
    """
    A service that runs a check at its start, after ``twistd`` has changed the user.
    """

    def __init__(self, check: Callable[[], object]) -> None:
        """:param check: raises ``KVSError`` if the services after it cannot start."""
        self._check = check

    def startService(self) -> None:
        """Run the check; raise ``StartFailed`` with one line if it fails."""
        super().startService()
        try:
            self._check()
        except (KVSError, OSError) as error:
            raise StartFailed(f"kvs: {one_line(error)}") from None


@define(eq=False, repr=False, slots=False)
class NodeService(Service):
    """Starts the node after the port is open, and logs its configuration."""

    _log = Logger()

    _node: NodeLife
    _start_lines: Sequence[str]
    """Logged at the start, before the warnings."""
    _warnings: Sequence[str] = ()
    """Log lines about doubtful settings."""

    def startService(self) -> None:
        super().startService()
        log_start(self._log, self._start_lines, self._warnings)
        self._node.start()

    def leave(self) -> None:
        self._node.leave()

    def confirm_pops(self) -> Deferred[None]:
        return self._node.confirm_pops()

    def hand_over(self) -> Deferred[None]:
        return self._node.hand_over()

    def stopService(self) -> Deferred[None]:
        """Stop the node; fires when its acknowledged writes are safe."""
        super().stopService()
        return self._node.stop()


@define(eq=False, repr=False, slots=False)
class GossipService(Service):
    """
    The gossip loop: starts a round every interval, with random jitter.

    A round is ``Node.beat``.  It picks a random peer in ``gossip/rounds.py``, and
    starts the exchange of ``gossip/exchange.py``.  The loop does not wait for the
    exchange, so a dead peer does not delay gossip with the others.

    The first round starts after a random part of the interval, so that nodes that were
    started together do not gossip at the same moments.  If a round raises, the
    exception is logged and the next round starts as usual; a bare ``LoopingCall`` would
    stop for good.
    """

    _log = Logger()

    _gossip_round: Callable[[], None]
    """Starts exchanges and does not wait for them."""
    _clock: IReactorTime
    _rng: random.Random
    _interval_s: float
    _jitter: float
    """The largest deviation from ``interval_s`` between two rounds, as a fraction of
    it."""

    def __attrs_post_init__(self) -> None:
        assert self._interval_s > 0 and 0 <= self._jitter < 1
        self._loop = LoopingCall(self._beat)
        self._loop.clock = self._clock
        self._pending = Timer(self._clock)

    def startService(self) -> None:
        super().startService()
        self._pending.start(self._rng.random() * self._interval_s, self._begin)

    def stopService(self) -> None:
        super().stopService()
        self._pending.cancel()
        if self._loop.running:
            self._loop.stop()

    def _begin(self) -> None:
        finished = self._loop.start(self._interval_s)
        finished.addErrback(
            partial(
                self._log.failure,
                "internal error: gossip has stopped; restart this node",
            )
        )

    def _beat(self) -> None:
        # The loop itself is regular.  Each round starts up to jitter * interval_s after
        # its beat, so the time between two rounds varies by at most that.
        late_s = self._rng.random() * self._jitter * self._interval_s
        self._pending.start(late_s, self._round)

    def _round(self) -> None:
        try:
            self._gossip_round()
        except Exception:
            self._log.failure("gossip round failed, the next one starts as usual")


@dataclass(frozen=True, slots=True, kw_only=True)
class Parts:
    """The parts of a node that need an open store."""

    port: IService
    node: NodeService
    gossip: IService
    turns: IService
    """The service that measures the event loop's lag; it stops with the port."""
    leave: Callable[[], None]
    """Begins the drain: from now on the node reports that it is not ready."""
    close_connections: Close
    """Closes the incoming connections of clients and peers, at shutdown."""
    close_transport: Close
    """Closes the connections that this node made to peers."""


@define(eq=False, repr=False, slots=False)
class KVSService(MultiService):
    """
    A whole node as one service: starts its parts in order, stops them in order.

    Nothing is opened before the service starts.
    """

    _log = Logger()

    _storage: StorageLife
    _assemble: Callable[[ReplicaState | None], Parts]
    """Makes the parts, given the state that the store holds."""
    _directory_given: str
    """The setting that chose the data directory, and its value; if the directory cannot
    be used, the error message begins with this."""
    _drain_s: float
    """How long the node still answers after it was told to stop."""
    _clock: IReactorTime
    """Times the stop."""
    _read_again: Sequence[Callable[[], None]] = ()
    """Functions that reload the auth file and the certificates."""

    def __attrs_post_init__(self) -> None:
        super().__init__()
        self._is_open = False
        self._parts: Parts | None = None
        self._waiting: Deferred[None] = succeed(None)
        """What the stop waits for at present, such as the drain."""
        self._is_hurried = False

    def privilegedStartService(self) -> None:
        """
        Open the store, then the port.

        ``twistd`` calls this after it has forked; the store's thread would not survive
        the fork.

        :raises StartFailed: with one line, if one of them cannot be opened.
        """
        self._start_or_exit(self._open)

    def startService(self) -> None:
        """
        Start the parts; open store and port first if that was not done.

        ``twist`` does not call ``privilegedStartService``, ``twistd`` does.

        :raises StartFailed: with one line, if a part cannot be started.
        """
        if self._parts is None:
            self.privilegedStartService()
        self._start_or_exit(super().startService)

    def stopService(self) -> Deferred[None]:
        """Stop the parts in order; fires when each has stopped or run out of time."""
        Service.stopService(self)
        return ensureDeferred(self._stop())

    def _open(self) -> None:
        stored_state = self._storage.open()
        self._is_open = True
        self._parts = parts = self._assemble(stored_state)
        for part in (parts.port, parts.node, parts.gossip, parts.turns):
            part.setServiceParent(self)
        super().privilegedStartService()

    def _close_store(self) -> Deferred[None]:
        if not self._is_open:
            return succeed(None)
        self._is_open = False
        return self._storage.close()

    def _start_or_exit(self, start: Callable[[], None]) -> None:
        try:
            start()
        except (KVSError, OSError) as error:
            reason = one_line(error)
            if isinstance(error, StoreRefused):
                reason = not_usable(self._directory_given, error)
            self._close_store().addErrback(lambda _: None)
            # Keep the message to one line, and so one log entry: the interpreter prints
            # it to standard error, which may already lead to the log.
            raise StartFailed(f"kvs: {reason}") from None

    def hurry(self) -> None:
        """On a second signal, end the waits of the stop; do nothing if no stop runs."""
        if not (self.running or self._is_hurried):
            self._log.info(HURRIED)
            self.end_waits()

    def end_waits(self) -> None:
        """End the current wait of a stop, and skip the later waits."""
        self._drain_s, self._is_hurried = 0.0, True
        self._waiting.cancel()

    def end_drain(self) -> None:
        """Skip only the drain, as ``KVS_DRAIN_S=0`` does; call it before the stop."""
        self._drain_s = 0.0

    def read_again(self) -> None:
        """Reload the auth file and the TLS certificates, as on SIGHUP."""
        self._log.info("SIGHUP: reading the auth file and the certificates again")
        for read in self._read_again:
            read()

    async def _wait(self, waiting: Deferred[None]) -> None:
        self._waiting = waiting
        with suppress(CancelledError):
            await waiting

    async def _stop(self) -> None:
        parts = self._parts
        if parts is None:
            return
        try:
            parts.leave()
            parts.node.leave()
        except Exception:
            self._log.failure(
                "cannot report that the node is not ready, stopping anyway"
            )
        if self._drain_s > 0:
            await self._wait(deferLater(self._clock, self._drain_s))
        # Each row has a name, the function that stops the part, its seconds of
        # ``STOP_S``, and a goal.  A part also gets the time that earlier parts have not
        # used.  A part with a goal has no time limit until a second signal; the log
        # names the goal, so that the operator knows why the node stays.
        stops: tuple[tuple[str, Callable[[], object], float, str], ...] = (
            # Step 2.
            ("handover", parts.node.hand_over, 0.5, "the next primary has its writes"),
            # Step 3.
            ("port", parts.port.stopService, 0.2, ""),
            ("turns", parts.turns.stopService, 0, ""),
            ("connections", parts.close_connections, 1.1, "clients have their replies"),
            # Step 4.
            ("pops", parts.node.confirm_pops, 0.1, "its last pops are confirmed"),
            # Step 5.
            ("gossip", parts.gossip.stopService, 0, ""),
            ("node", parts.node.stopService, 1.0, ""),
            ("transport", parts.close_transport, 0.2, ""),
            ("store", self._close_store, 0.3, ""),
        )
        deadline = self._clock.seconds()
        for name, stop, allowed_s, goal in stops:
            stopping = maybeDeferred(stop)
            if goal and not self._is_hurried:
                await self._wait_without_limit(stopping, goal)
            deadline = max(deadline + allowed_s, self._clock.seconds())
            await self._wait_with_limit(
                name, stopping, deadline - self._clock.seconds(), goal
            )

    async def _wait_without_limit(self, stopping: Deferred[object], goal: str) -> None:
        """Wait for a part without a time limit, until a second signal."""
        # Warn while waiting, because a process that is killed logs nothing.
        text = "this node stays until {aim}; to kill it now would be a node failure"
        log_timer = self._clock.callLater(
            LOG_WAIT_AFTER_S, self._log.warn, text, aim=goal
        )
        stopped: Deferred[None] = Deferred()
        DeferredList([stopping]).addCallback(lambda _: stopped.callback(None))
        await self._wait(stopped)
        if log_timer.active():
            log_timer.cancel()

    async def _wait_with_limit(
        self, name: str, stopping: Deferred[object], limit_s: float, goal: str
    ) -> None:
        try:
            await stopping.addTimeout(max(limit_s, 0), self._clock, _timed_out)
        # In both cases the remaining parts must still be stopped.
        except DeferredTimeoutError:
            self._log.warn(
                "this stop is a node failure: the node ends before {aim}"
                if goal
                else "{part} did not stop in time, stopping the rest of the node",
                part=name,
                aim=goal,
            )
        except Exception:
            self._log.failure(
                "cannot stop {part}, stopping the rest of the node", part=name
            )


def _timed_out(_: object, limit_s: float) -> NoReturn:
    raise DeferredTimeoutError(limit_s)


def one_line(error: Exception) -> str:
    """Return the message of an error without line breaks."""
    return " ".join(str(error).split())


def not_usable(directory_given: str, error: StoreRefused) -> str:
    """
    Return one line that says why a data directory cannot be used.

    :param directory_given: the setting that chose the directory, and its value.
    """
    if isinstance(error, CommitsMissing):
        return one_line(error)  # It ends with the command to run.
    expected = "expected a directory that this node can write: its own or a new one"
    return f"{directory_given} ({one_line(error)}), {expected}"


def log_start(log: Logger, lines: Sequence[str], warnings: Sequence[str]) -> None:
    """Log the first lines of a node, then the warnings about its configuration."""
    for line in lines:
        log.info("{line}", line=line)
    for warning in warnings:
        log.warn("{line}", line=warning)


def start_lines(
    configuration: Configuration, *, listen: str, redis_listen: str | None = None
) -> tuple[str, str]:
    """
    Return a node's first two log lines: addresses and settings, and its web UI's URL.
    """
    view = ",".join(configuration.first_view) or "not set"
    if configuration.join:
        view += f"; KVS_JOIN: {','.join(configuration.join)}"
    if configuration.settings.site:
        view += f"; KVS_SITE: {configuration.settings.site}"
    listen = show_endpoint(listen)
    if redis_listen:
        listen += f", and for Redis clients on {show_endpoint(redis_listen)}"
    no_redis = "; for Redis clients, start the node with --redis-listen 6379"
    scheme = "https" if configuration.tls else "http"
    return (
        f"node {configuration.me} listens on {listen}; release: {RELEASE}; "
        f"data directory: {configuration.directory or 'none, memory only'}; "
        f"memory: {configuration.settings.memory.process_bytes // 2**20} MiB; "
        f"K: {configuration.replica_count or 'not set'}; VIEW: {view}",
        f"to see the cluster and its keys, open {scheme}://{configuration.me}/ui in a "
        f"browser{'' if configuration.redis_listen else no_redis}",
    )


def end_process(
    failure: Failure, *, exit_process: Callable[[int], object] = os._exit
) -> None:
    """
    Log why the node's store is unusable and end the process at once, with status 1.

    The parts are not stopped in order: in every further turn of the reactor the node
    could send a wrong answer.  Acknowledged writes are on disk already.
    """
    log = Logger()
    try:
        if failure.check(StoreRefused):
            log.critical(
                "store unusable, this node ends: {error}. Check the disk, and start "
                "the node again with its data. Only if that data is damaged, move the "
                "data directory away: the writes that no other replica has are then "
                "lost, and all data if there is no other replica",
                error=failure.value,
            )
        else:
            log.failure("store failed, this node ends; restart it", failure)
    finally:
        exit_process(1)
