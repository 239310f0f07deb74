"""
The private parts of Twisted that a node uses or replaces work as it expects.

``core/crdt/test_ranking.py`` checks the same for sortedcontainers.
"""

from __future__ import annotations

from typing import Any

from twisted.internet import tcp
from twisted.internet.protocol import Protocol
from twisted.internet.testing import MemoryReactor
from twisted.trial.unittest import SynchronousTestCase

from tests.support.startup import run_python
from twisted_kvs.peers.sockets.direct_send import buffered_bytes
from twisted_kvs.web.port.readers import BadInput, WebReader

TIMER = """
from twisted.internet import reactor
from twisted_kvs.runtime import clock
from twisted_kvs.service.reactor_patches import patch_reactor

now = 5
clock.seconds = lambda: now
patch_reactor(reactor)
timer = reactor.callLater(3600, int)
reactor.iterate()
assert timer.active() and timer.getTime() == 3605
now += 3600
reactor.iterate()
assert not timer.active()
"""
SOCKET_EVENT = """
import os, traceback
from twisted.internet import abstract, reactor
from twisted_kvs.service.reactor_patches import patch_reactor

class Reader(abstract.FileDescriptor):
    def fileno(self):
        return readable

    def doRead(self):
        callers.extend(frame.name for frame in traceback.extract_stack())

patch_reactor(reactor)
callers, (readable, writable) = [], os.pipe()
os.write(writable, b"x")
reactor.addReader(Reader())
reactor.iterate()
assert "_call_logging_errors" in callers and "callWithContext" not in callers, callers
"""
THREAD = """
import select
from twisted.internet import reactor
from twisted_kvs.service.reactor_patches import patch_reactor

patch_reactor(reactor)
reactor.waker.wakeUp = None
reactor.callFromThread(int)
assert select.select([reactor.waker], [], [], 0)[0]
"""
TURNS = """
from twisted.internet import reactor
from twisted_kvs.runtime import clock
from twisted_kvs.runtime.turn_budget import TURN_BUDGET_S, TurnBudget
from twisted_kvs.service.reactor_patches import patch_reactor

now, events = 0, []
clock.seconds = lambda: now
reactor.doIteration = events.append
patch_reactor(reactor)
turn = TurnBudget(reactor)
assert turn.has_time() and not reactor.getDelayedCalls()
reactor.iterate(9)
now += 1
assert turn.has_time()
now += 1.5 * TURN_BUDGET_S
assert not turn.has_time()
turn.enqueue(lambda: events.append("work"))
for _ in range(3):
    reactor.iterate(9)
assert events == [0, 0, 9, "work", 0], events
"""
CHUNKED = b"PUT /a HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n"


class ReactorPatchTests(SynchronousTestCase):
    """The real reactor, patched in a process of its own."""

    def test_timers_follow_the_clock_of_the_node(self) -> None:
        """A timer is set and fires by the monotonic clock alone."""
        self.assertEqual(run_python(TIMER), (0, b""))

    def test_events_have_no_logging_context(self) -> None:
        """The reactor handles an event through the node's function."""
        self.assertEqual(run_python(SOCKET_EVENT), (0, b""))

    def test_threads_wake_the_reactor(self) -> None:
        """A call from a thread wakes the reactor through the node's function."""
        self.assertEqual(run_python(THREAD), (0, b""))

    def test_turns_end_without_a_timer(self) -> None:
        """A short turn ends with its poll; after a long one, work waits for another."""
        self.assertEqual(run_python(TURNS), (0, b""))


class SlowSocket:
    """A socket that takes three bytes at a time."""

    def setblocking(self, blocks: bool) -> None:
        assert not blocks

    def fileno(self) -> int:
        return -1

    def send(self, data: bytes) -> int:
        return min(3, len(data))


class SendBufferTests(SynchronousTestCase):
    """The send buffer of a TCP transport, on which the delivery of pops depends."""

    def test_unsent_bytes_are_counted(self) -> None:
        """Each byte counts from its write until the socket has taken it."""
        slow: Any = SlowSocket()
        transport = tcp.Connection(slow, Protocol(), MemoryReactor())
        transport.connected = True
        counts = []
        for data in b"12345", b"678", b"":
            transport.write(data)
            counts.append(buffered_bytes(transport))
            transport.doWrite()
            counts.append(buffered_bytes(transport))
        self.assertEqual(counts, [5, 2, 5, 2, 2, 0])


class WebReaderTests(SynchronousTestCase):
    """The parser of twisted.web, without a transport."""

    def test_input_after_a_request_is_returned(self) -> None:
        """The start of the next request is kept, after any kind of body."""
        for request in (
            b"\r\nGET /a HTTP/1.1\r\n\r\n",
            b"PUT /a HTTP/1.1\r\nContent-Length: 1\r\n\r\nx",
            CHUNKED + b"1\r\nx\r\n0\r\n\r\n",
        ):
            _, rest = WebReader().feed(request + b"GET /b")
            self.assertEqual(rest, b"GET /b", request)

    def test_invalid_input_is_an_event(self) -> None:
        """Twisted leaves the answer to a bad line, header or chunk to the node."""
        for request in (
            b"GET\r\n\r\n",
            b"GET /a b HTTP/1.1\r\n\r\n",
            b"GET /a HTTP/1.1\r\nno colon\r\n\r\n",
            CHUNKED + b"x\r\n",
        ):
            events, _ = WebReader().feed(request)
            self.assertIsInstance(events[-1], BadInput, request)
