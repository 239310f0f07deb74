"""Calls between the processes of a machine."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory
from twisted.trial.unittest import SynchronousTestCase

from tests.support.memory_network import MemoryNetwork
from twisted_kvs.core.errors import (
    BadRequest,
    InternalError,
    NotServing,
    Overloaded,
    Unanswered,
)
from twisted_kvs.core.settings import MIB
from twisted_kvs.groups.connections import (
    CALL_S,
    EXPIRY_CHECK_S,
    LATE_S,
    UNSENT_BYTES_MAX,
    GroupConnections,
    Procedure,
)
from twisted_kvs.slots import SlotRange

ECHO: Procedure[bytes, bytes] = Procedure("echo", bytes, bytes)
NOTE: Procedure[bytes, None] = Procedure("note", bytes, None)


class GroupConnectionTests(SynchronousTestCase):
    """Two processes."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.near, self.far = (
            GroupConnections(self.network, one) for one in SlotRange.all_of(2)
        )
        self.got: list[bytes] = []
        self.far.serve(ECHO, self.echo)
        self.far.serve(NOTE, self.got.append)
        self.early = self.near.call(1, ECHO, b"early")
        self.network.listen("", 0, Factory.forProtocol(lambda: self.far.by_group[0]))
        self.end = self.network.connect("", 0, self.near.by_group[1])
        self.network.flush()
        self.assertIn("starting", str(self.failureResultOf(self.early, NotServing)))

    async def echo(self, sent: bytes) -> bytes:
        self.got.append(sent)
        if sent == b"refuse":
            raise BadRequest("not \udc80", at=3)
        if sent == b"crash":
            raise ZeroDivisionError
        return await Deferred() if sent == b"hang" else sent

    def test_one_write_for_a_turn(self) -> None:
        """Calls of one turn leave together and in order; each gets its result."""
        sent = [b"%d" % number for number in range(50)]
        before = len(self.end.deliveries)
        calls = [self.near.call(1, ECHO, one) for one in sent]
        self.network.flush()
        self.assertEqual(list(map(self.successResultOf, calls)), sent)
        self.assertEqual((self.got, len(self.end.deliveries)), (sent, before + 1))

    def test_errors(self) -> None:
        """An error arrives as it was raised; a bug is logged where it is."""
        calls = [self.near.call(1, ECHO, one) for one in (b"refuse", b"crash")]
        self.network.flush()
        error = self.failureResultOf(calls[0], BadRequest).value
        self.assertEqual((str(error), vars(error)["at"]), ("not \\udc80", 3))
        self.failureResultOf(calls[1], InternalError)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_late(self) -> None:
        """A sibling that stood still refuses old calls, but takes notifications."""
        with self.network.frozen():
            call = self.near.call(1, ECHO, b"write")
            self.near.notify(1, NOTE, b"close")
            self.network.advance(LATE_S + 0.1)
        self.network.flush()
        self.failureResultOf(call, Overloaded)
        self.assertEqual(self.got, [b"close"])

    def test_no_answer(self) -> None:
        """A call ends at its limit, or when the sibling does."""
        call = self.near.call(1, ECHO, b"hang")
        self.network.advance(CALL_S + EXPIRY_CHECK_S + 0.2)
        self.failureResultOf(call, Unanswered)
        call = self.near.call(1, ECHO, b"hang")
        self.end.other.abortConnection()
        self.network.flush()
        self.failureResultOf(call, Unanswered)
        self.failureResultOf(self.near.call(1, ECHO, b""), NotServing)
        self.assertEqual(self.network.getDelayedCalls(), [])

    def test_limit(self) -> None:
        """What a sibling does not take has a limit; afterwards calls work again."""
        with self.network.frozen():
            for _ in range(UNSENT_BYTES_MAX // MIB):
                self.near.notify(1, NOTE, bytes(MIB))
                self.network.flush()
            self.failureResultOf(self.near.call(1, ECHO, b"more"), Overloaded)
        self.network.flush()
        call = self.near.call(1, ECHO, b"again")
        self.network.flush()
        self.assertEqual(self.successResultOf(call), b"again")
