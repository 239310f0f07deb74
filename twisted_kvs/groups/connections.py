"""
Remote procedure calls between the group processes of one machine, over one socket pair
for each two processes (G4).

Invariants: every call gets its result or a ``KVSError``.  A call that has waited for
``LATE_S`` is not begun.  Calls begin in the order in which they were made.  A link is
never made again: if one process ends, all do (G3).

Rules: G3, a machine lives and dies as a whole; G4, relay.
"""

from __future__ import annotations

import struct
from collections.abc import Awaitable, Callable
from inspect import iscoroutine
from itertools import count
from typing import Any, Generic, NamedTuple, TypeVar

import msgspec
from twisted.internet.defer import Deferred, DeferredList, fail, maybeDeferred
from twisted.internet.interfaces import IDelayedCall, IPushProducer, IReactorTime
from twisted.internet.protocol import Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from twisted_kvs.core.causality import as_dict
from twisted_kvs.core.errors import (
    InternalError,
    KVSError,
    NotServing,
    Overloaded,
    Unanswered,
    error_of,
)
from twisted_kvs.core.settings import MIB
from twisted_kvs.slots import SlotRange

LATE_S = 1.0
"""A call that has waited this long is refused: its client may have given up, and
written at another node."""
CALL_S = 2.5
"""The default timeout: ``LATE_S``, and the second in which a node answers."""
SWEEP_S = 0.25
UNSENT_BYTES_MAX = 64 * MIB
"""If the other process has left this much unread, calls in both directions fail."""

_A = TypeVar("_A")
_R = TypeVar("_R")
_LENGTH = struct.Struct(">I")
_encode = msgspec.msgpack.Encoder(enc_hook=as_dict).encode


class Procedure(Generic[_A, _R]):
    """A remote procedure between group processes: name, types and time limit."""

    def __init__(
        self, name: str, argument: Any, result: Any, *, limit_s: float = CALL_S
    ) -> None:
        """:param limit_s: after this time the call fails with ``Unanswered``."""
        self.name, self.limit_s = name, limit_s
        self.decode_argument = msgspec.msgpack.Decoder(argument).decode
        self.decode_result = msgspec.msgpack.Decoder(result).decode


class _Frame(msgspec.Struct, array_like=True, gc=False):
    number: int
    """The number of the call; negated in its answer, and 0 if the call needs no
    answer."""
    name: str
    """The name of the procedure; in an answer the code of an error, or empty."""
    sent: float
    """When the frame was sent; all processes of a machine have the same clock."""
    content: msgspec.Raw


class _OpenCall(NamedTuple):
    answered: Deferred[Any]
    procedure: Procedure[Any, Any]
    until: float


_decode_frames = msgspec.msgpack.Decoder(list[_Frame]).decode
_decode_error = msgspec.msgpack.Decoder(tuple[str, int | None]).decode
_Served = dict[str, tuple[Procedure[Any, Any], Callable[[Any], Any]]]


@implementer(IPushProducer)
class GroupConnection(Protocol):
    """
    The RPC connection to the process of one other group of this machine.

    The calls and answers of one turn of the reactor are sent in one write.
    """

    transport: Any
    _log = Logger()

    def __init__(self, clock: IReactorTime, group: int, served: _Served) -> None:
        self._clock, self._group, self._served = clock, group, served
        self._numbers = count(1)
        self._waiting: dict[int, _OpenCall] = {}
        self._sweeping: IDelayedCall | None = None
        self._input = bytearray()
        self._output: list[_Frame] = []
        self._unsent = 0
        self._is_full = False
        self._absent: str | None = "is starting"

    def connectionMade(self) -> None:
        """
        Send a first list of frames, even an empty one, to show that this end serves.
        """
        self.transport.registerProducer(self, True)
        self._flush()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._absent = "has stopped"
        if self._sweeping is not None:
            self._sweeping.cancel()
        self._sweep()

    def call(self, procedure: Procedure[_A, _R], argument: _A) -> Deferred[_R]:
        if self._absent:
            absent = f"the process of group {self._group} {self._absent}"
            return fail(NotServing(f"{absent}; ask another node"))
        if self._unsent > UNSENT_BYTES_MAX:
            return fail(self._clogged())
        number, until = next(self._numbers), self._clock.seconds() + procedure.limit_s
        answered: Deferred[_R] = Deferred()
        self.send(number, procedure.name, argument)
        self._waiting[number] = _OpenCall(answered, procedure, until)
        if self._sweeping is None:
            self._sweeping = self._clock.callLater(SWEEP_S, self._sweep)
        return answered

    def send(self, number: int, name: str, content: object) -> None:
        packed = _encode(content)
        if not self._output:
            self._clock.callLater(0, self._flush)
        self._output.append(
            _Frame(number, name, self._clock.seconds(), msgspec.Raw(packed))
        )
        self._unsent += len(packed)

    def _flush(self) -> None:
        data, self._output = _encode(self._output), []
        self.transport.write(_LENGTH.pack(len(data)) + data)
        if not self._is_full:
            self._unsent = 0

    def pauseProducing(self) -> None:
        self._is_full = True

    def resumeProducing(self) -> None:
        self._is_full, self._unsent = False, 0

    def stopProducing(self) -> None:
        """Do nothing; Twisted calls ``connectionLost`` next."""

    def _clogged(self) -> KVSError:
        return Overloaded(f"overloaded: the process of group {self._group} is behind")

    def dataReceived(self, data: bytes) -> None:
        held, self._absent = self._input, None
        held += data
        while len(held) >= _LENGTH.size:
            end = _LENGTH.size + _LENGTH.unpack_from(held)[0]
            if len(held) < end:
                break
            frames = _decode_frames(held[_LENGTH.size : end])
            del held[:end]
            for frame in frames:
                if frame.number >= 0:
                    self._serve(frame)
                elif waiting := self._waiting.pop(-frame.number, None):
                    self._take(frame, waiting)

    def _take(self, frame: _Frame, waiting: _OpenCall) -> None:
        if frame.name:
            message, at = _decode_error(frame.content)
            waiting.answered.errback(error_of(frame.name)(message, at=at))
        else:
            waiting.answered.callback(waiting.procedure.decode_result(frame.content))

    def _serve(self, frame: _Frame) -> None:
        number = frame.number
        try:
            if number and self._clock.seconds() - frame.sent > LATE_S:
                raise Overloaded("overloaded: the request has waited too long")
            if number and self._unsent > UNSENT_BYTES_MAX:
                raise self._clogged()
            procedure, function = self._served[frame.name]
            result = function(procedure.decode_argument(frame.content))
        except Exception:
            self._refuse(Failure(), number)
            return
        if iscoroutine(result):
            result = Deferred.fromCoroutine(result)
        if isinstance(result, Deferred):
            result.addCallback(self._answer, number).addErrback(self._refuse, number)
        else:
            self._answer(result, number)

    def _answer(self, result: object, number: int) -> None:
        if number:
            self.send(-number, "", result)

    def _refuse(self, failure: Failure, number: int) -> None:
        error = failure.value
        if not isinstance(error, KVSError):
            self._log.failure("internal error while answering another group", failure)
            error = InternalError("internal error; see this node's log")
        if number:
            message = str(error).encode(errors="backslashreplace").decode()
            self.send(-number, error.code, (message, error.at))

    def _sweep(self) -> None:
        now, self._sweeping = self._clock.seconds(), None
        late = [
            n for n, one in self._waiting.items() if self._absent or one.until < now
        ]
        for answered in [self._waiting.pop(number).answered for number in late]:
            silent = f"the process of group {self._group} did not answer"
            answered.errback(Unanswered(silent))
        if self._waiting and self._sweeping is None:
            self._sweeping = self._clock.callLater(SWEEP_S, self._sweep)


class GroupConnections:
    """The RPC connections of one group's process to all others of its machine."""

    def __init__(self, clock: IReactorTime, slot_range: SlotRange) -> None:
        self.slot_range = slot_range
        self._served: _Served = {}
        self.tickets = count(slot_range.number, slot_range.groups)
        """Yields ids for relayed commands that no other process of the machine uses."""
        self.by_group = {
            group: GroupConnection(clock, group, self._served)
            for group in range(slot_range.groups)
            if group != slot_range.number
        }
        """The link to each other group; connect them once all procedures are served."""

    def serve(
        self, procedure: Procedure[_A, _R], function: Callable[[_A], _R | Awaitable[_R]]
    ) -> None:
        """Register a procedure's function; its ``KVSError`` is raised at the caller."""
        self._served[procedure.name] = procedure, function

    def call(
        self, group: int, procedure: Procedure[_A, _R], argument: _A
    ) -> Deferred[_R]:
        """Call the process of a group, which may be this one."""
        if group == self.slot_range.number:
            return maybeDeferred(self._served[procedure.name][1], argument)
        return self.by_group[group].call(procedure, argument)

    def notify(self, group: int, procedure: Procedure[_A, None], argument: _A) -> None:
        """Send a one-way call to a group; it is never refused for overload or delay."""
        if group == self.slot_range.number:
            self._served[procedure.name][1](argument)
        else:
            self.by_group[group].send(0, procedure.name, argument)

    def call_all(
        self, procedure: Procedure[_A, _R], argument: _A
    ) -> Deferred[list[_R]]:
        """
        Call all groups, this one too; return the results in the order of the groups.
        """
        groups = range(self.slot_range.groups)
        return gather([self.call(group, procedure, argument) for group in groups])


def gather(calls: list[Deferred[_R]]) -> Deferred[list[_R]]:
    """Wait for all calls; return their results, or the first failure in the list."""

    def unpack(ended: list[tuple[bool, Any]]) -> Any:
        failures = (result for succeeded, result in ended if not succeeded)
        return next(failures, None) or [result for _, result in ended]

    return DeferredList(calls, consumeErrors=True).addCallback(unpack)
