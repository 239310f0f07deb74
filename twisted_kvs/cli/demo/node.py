"""
A node of ``kvs demo``: a normal node whose network the demo can partition.

``python -m twisted_kvs.cli.demo.node`` reads its configuration from the environment.
Each line of its standard input names the peers that the node cannot reach from then on,
separated by spaces.  The node starts after the first line, and stops when the input
ends.  So it does not outlive the demo, even if the demo is killed.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Collection
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import globalLogBeginner
from twisted.python.failure import Failure

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import PeerError, PeerTimedOut, PeerUnreachable
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.core.messages.peer import PeerRequest
from twisted_kvs.peers.api import PeerTransport, Reply

from .children import DISTANT, ROUND_TRIP_S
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


def main() -> None:
    """Run the node until standard input ends, or SIGTERM ends it."""
    # Ctrl-C reaches all processes of a terminal.  The demo then stops the nodes.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    from twisted.internet import reactor

    from twisted_kvs.service.log.queue import LogQueue
    from twisted_kvs.tap import Options, makeService

    any_reactor: Any = reactor

    def wrap(transport: PeerTransport) -> PeerTransport:
        cut_off = next(read_lines(), "").split()
        distant = os.environ.get(DISTANT, "").split()
        transport = DistantTransport(transport, clock=any_reactor, distant=distant)
        cuttable = CuttableTransport(transport, clock=any_reactor, cut_off=cut_off)
        follow_lines(
            any_reactor,
            lambda line: cuttable.cut_off(line.split()),
            at_end=lambda: os.kill(os.getpid(), signal.SIGTERM),
        )
        return cuttable

    options = Options()
    options.parseOptions([])
    log = LogQueue()
    service = makeService(options, wrap, log=log)
    observer = options.configuration.log.observer(sys.stdout, log)
    globalLogBeginner.beginLoggingTo([observer])
    service.startService()
    any_reactor.addSystemEventTrigger("before", "shutdown", service.stopService)
    any_reactor.run()


if __name__ == "__main__":
    main()
