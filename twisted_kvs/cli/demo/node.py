"""
A node of ``kvs demo``: a normal node whose network the demo can partition.

``python -m twisted_kvs.cli.demo.node`` reads its configuration from the environment.
Each line of its standard input names the peers that the node cannot reach from then on,
separated by spaces.  The node starts after the first line, and stops when the input
ends.  So it does not outlive the demo, even if the demo is killed.

The line ``reset`` replaces the node by a new one in the same process, for the next test
of an application.  A new process would take a second.  ``FLUSHALL`` would leave
scripts, functions, ``CONFIG SET``, blocked clients and more, and each new feature could
add to that list.  Two nodes of one process share nothing, so without a data directory
the new node is empty.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
from collections.abc import Callable, Collection
from typing import Any

from twisted.application.service import IService
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.internet.tcp import Server
from twisted.logger import globalLogBeginner
from twisted.python.failure import Failure

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import PeerError, PeerTimedOut, PeerUnreachable
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.core.messages.peer import PeerRequest
from twisted_kvs.peers.api import PeerTransport, Reply

from .children import DISTANT, RESET, RESET_FD, ROUND_TRIP_S
from .input_lines import follow_lines, read_lines


class DistantTransport:
    """A peer transport that delays messages to and from the peers of another site."""

    def __init__(
        self, transport: PeerTransport, *, clock: IReactorTime, distant: Collection[str]
    ) -> None:
        self._transport, self._clock, self._distant = transport, clock, distant

    def ask(
        self,
        peer: Name,
        request: PeerRequest,
        *,
        connect_s: float,
        total_s: float,
        version: int = PROTOCOL_VERSION,
    ) -> Deferred[Reply]:
        """Delay a request to the other site, and its answer, by half a round trip."""

        def send() -> Deferred[Reply]:
            return self._transport.ask(
                peer, request, connect_s=connect_s, total_s=total_s, version=version
            )

        def give_up(result: Any, _: float) -> Any:
            return Failure(PeerTimedOut(f"no answer within {total_s:.2f} s"))

        if peer not in self._distant:
            return send()
        clock, one_way_s = self._clock, ROUND_TRIP_S / 2
        call = deferLater(clock, one_way_s, lambda: None).addCallback(lambda _: send())
        call.addCallback(lambda reply: deferLater(clock, one_way_s, lambda: reply))
        return call.addTimeout(max(0.0, total_s), clock, give_up)

    def close(self) -> Deferred[None]:
        return self._transport.close()


class CuttableTransport:
    """
    A peer transport that simulates a partition: it drops messages to some peers.

    Peers must be cut off on both sides, since each side drops only what it sends.
    """

    def __init__(
        self, transport: PeerTransport, *, clock: IReactorTime, cut_off: Collection[str]
    ) -> None:
        """:param cut_off: the peers that cannot be reached."""
        self._transport = transport
        self._clock = clock
        self._cut_off = frozenset(cut_off)
        self._in_flight: dict[Deferred[Reply], Name] = {}

    def cut_off(self, peers: Collection[str]) -> None:
        """Drop messages to exactly these peers from now on, also those in flight."""
        self._cut_off = frozenset(peers)
        for call, peer in list(self._in_flight.items()):
            if peer in self._cut_off:
                call.cancel()

    def ask(
        self,
        peer: Name,
        request: PeerRequest,
        *,
        connect_s: float,
        total_s: float,
        version: int = PROTOCOL_VERSION,
    ) -> Deferred[Reply]:
        """Send a request to a peer; if the peer is cut off, fail after the timeout."""
        if peer in self._cut_off:
            limit_s = min(connect_s, total_s)
            return self._silence(limit_s, PeerUnreachable("cut off by the demo"))
        give_up_at = self._clock.seconds() + total_s
        call = self._transport.ask(
            peer, request, connect_s=connect_s, total_s=total_s, version=version
        )
        self._in_flight[call] = peer

        def ended(result: Reply | Failure) -> Any:
            del self._in_flight[call]
            if peer not in self._cut_off:
                return result
            limit_s = give_up_at - self._clock.seconds()
            return self._silence(limit_s, PeerTimedOut("cut off by the demo"))

        return call.addBoth(ended)

    def close(self) -> Deferred[None]:
        return self._transport.close()

    def _silence(self, limit_s: float, error: PeerError) -> Deferred[Reply]:
        """Return a Deferred that fails with ``error`` after ``limit_s`` seconds."""

        def give_up(result: Any, _: float) -> Any:
            return Failure(error)

        silence: Deferred[Reply] = Deferred()
        return silence.addTimeout(max(0.0, limit_s), self._clock, give_up)


class _Network:
    """The partition of this process, which holds for each node that it runs."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._cuttable: CuttableTransport | None = None
        self._cut_off: Collection[str] = ()

    def wrap(self, transport: PeerTransport) -> PeerTransport:
        clock, distant = self._clock, os.environ.get(DISTANT, "").split()
        transport = DistantTransport(transport, clock=clock, distant=distant)
        self._cuttable = CuttableTransport(
            transport, clock=clock, cut_off=self._cut_off
        )
        return self._cuttable

    def cut_off(self, line: str) -> None:
        self._cut_off = line.split()
        if self._cuttable is not None:
            self._cuttable.cut_off(self._cut_off)


async def _replace(parent: Any, make: Callable[[], IService], reactor: Any) -> None:
    """Stop the node that is the only service of ``parent``, and start a new one."""
    [old] = parent
    old.end_waits()
    stopped = old.disownServiceParent()
    # A stop would wait for clients that are blocked, or that read no replies.
    for connection in {*reactor.getReaders(), *reactor.getWriters()}:
        if isinstance(connection, Server):
            connection.abortConnection()
    await stopped
    make().setServiceParent(parent)
    # Only a collection ends the Lua processes of earlier nodes, and closes their files.
    gc.collect()
    os.write(RESET_FD, b".")


def main() -> None:
    """Run the node until standard input ends, or SIGTERM ends it."""
    # Ctrl-C reaches all processes of a terminal.  The demo then stops the nodes.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    from twisted.internet import reactor

    from twisted_kvs.service.lifecycle import end_process
    from twisted_kvs.service.log.queue import LogQueue
    from twisted_kvs.service.memory_size import find_memory_bytes, fit_memory
    from twisted_kvs.tap import Options, makeService, node_service

    any_reactor: Any = reactor

    def make() -> IService:
        fitted = fit_memory(options.configuration, find_memory_bytes())
        return node_service(fitted, any_reactor, wrap_transport=network.wrap, log=log)

    def obey(line: str) -> None:
        if line == RESET:
            replaced = ensureDeferred(_replace(service, make, any_reactor))
            replaced.addErrback(end_process, exit_process=log.exit)
        else:
            network.cut_off(line)

    options = Options()
    options.parseOptions([])
    log, network = LogQueue(), _Network(any_reactor)
    service = makeService(options, network.wrap, log=log)
    observer = options.configuration.log.observer(sys.stdout, log)
    globalLogBeginner.beginLoggingTo([observer])
    network.cut_off(next(read_lines(), ""))
    service.startService()
    follow_lines(any_reactor, obey, lambda: os.kill(os.getpid(), signal.SIGTERM))
    any_reactor.addSystemEventTrigger("before", "shutdown", service.stopService)
    any_reactor.run()


if __name__ == "__main__":
    main()
