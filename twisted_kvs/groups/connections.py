"""
Remote procedure calls between the group processes of one machine.

Each pair of processes has one socket pair.

Invariants: every call gets its result or a ``KVSError``.  A call that has waited for
``LATE_S`` is not begun.  Calls begin in the order in which they were made.  A closed
connection is never reopened: if one process ends, all do.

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
from twisted.internet.interfaces import IPushProducer, IReactorTime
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
from twisted_kvs.runtime.timer import Timer
from twisted_kvs.slots import SlotRange

LATE_S = 1.0
"""A call that has waited this long is refused: its client may have given up, and
written at another node."""
CALL_S = 2.5
"""
The default timeout of a call: ``LATE_S`` for its wait, plus the second within which a
node answers a request.
"""
EXPIRY_CHECK_S = 0.25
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


class _Message(msgspec.Struct, array_like=True, gc=False):
    number: int
    """The number of the call; negated in its answer, and 0 if the call needs no
    answer."""
    name: str
    """
    The name of the procedure.  In an answer: the error's code, or empty on success.
    """
    sent: float
    """When the message was sent; all processes of a machine have the same clock."""
    content: msgspec.Raw


class _OpenCall(NamedTuple):
    answered: Deferred[Any]
    procedure: Procedure[Any, Any]
    until: float


_decode_messages = msgspec.msgpack.Decoder(list[_Message]).decode
_decode_error = msgspec.msgpack.Decoder(tuple[str, int | None]).decode
_Procedures = dict[str, tuple[Procedure[Any, Any], Callable[[Any], Any]]]


@implementer(IPushProducer)
class GroupConnection(Protocol):
    """
    The RPC connection to the process of one other group of this machine.

    The calls and answers of one turn of the reactor are sent in one write.
    """

    transport: Any
    _log = Logger()

    def __init__(self, clock: IReactorTime, group: int, served: _Procedures) -> None:
        self._clock, self._group, self._procedures = clock, group, served
        self._numbers = count(1)
        self._open_calls: dict[int, _OpenCall] = {}
        self._expiry_timer = Timer(clock)
        self._input = bytearray()
        self._output: list[_Message] = []
        self._unsent_bytes = 0
        self._is_full = False
        self._why_unavailable: str | None = "is starting"

    def connectionMade(self) -> None:
        """
        Send a first list of messages, even an empty one, to show that this end is
        ready.
        """
        self.transport.registerProducer(self, True)
        self._flush()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._why_unavailable = "has stopped"
        self._expiry_timer.cancel()
        self._expire_calls()

    def call(self, procedure: Procedure[_A, _R], argument: _A) -> Deferred[_R]:
        if self._why_unavailable:
            absent = f"the process of group {self._group} {self._why_unavailable}"
            return fail(NotServing(f"{absent}; ask another node"))
        if self._unsent_bytes > UNSENT_BYTES_MAX:
            return fail(self._overloaded_error())
        number, until = next(self._numbers), self._clock.seconds() + procedure.limit_s
        answered: Deferred[_R] = Deferred()
        self.send(number, procedure.name, argument)
        self._open_calls[number] = _OpenCall(answered, procedure, until)
        if not self._expiry_timer.is_set:
            self._expiry_timer.start(EXPIRY_CHECK_S, self._expire_calls)
        return answered

    def send(self, number: int, name: str, content: object) -> None:
        packed = _encode(content)
        if not self._output:
            self._clock.callLater(0, self._flush)
        self._output.append(
            _Message(number, name, self._clock.seconds(), msgspec.Raw(packed))
        )
        self._unsent_bytes += len(packed)

    def _flush(self) -> None:
        data, self._output = _encode(self._output), []
        self.transport.write(_LENGTH.pack(len(data)) + data)
        if not self._is_full:
            self._unsent_bytes = 0

    def pauseProducing(self) -> None:
        self._is_full = True

    def resumeProducing(self) -> None:
        self._is_full, self._unsent_bytes = False, 0

    def stopProducing(self) -> None:
        """Do nothing; Twisted calls ``connectionLost`` next."""

    def _overloaded_error(self) -> KVSError:
        return Overloaded(f"overloaded: the process of group {self._group} is behind")

    def dataReceived(self, data: bytes) -> None:
        buffer, self._why_unavailable = self._input, None
        buffer += data
        while len(buffer) >= _LENGTH.size:
            end = _LENGTH.size + _LENGTH.unpack_from(buffer)[0]
            if len(buffer) < end:
                break
            messages = _decode_messages(buffer[_LENGTH.size : end])
            del buffer[:end]
            for message in messages:
                if message.number >= 0:
                    self._serve(message)
                elif call := self._open_calls.pop(-message.number, None):
                    self._take_answer(message, call)

    def _take_answer(self, message: _Message, call: _OpenCall) -> None:
        if message.name:
            text, at = _decode_error(message.content)
            call.answered.errback(error_of(message.name)(text, at=at))
        else:
            call.answered.callback(call.procedure.decode_result(message.content))

    def _serve(self, message: _Message) -> None:
        number = message.number
        try:
            if number and self._clock.seconds() - message.sent > LATE_S:
                raise Overloaded("overloaded: the request has waited too long")
            if number and self._unsent_bytes > UNSENT_BYTES_MAX:
                raise self._overloaded_error()
            procedure, function = self._procedures[message.name]
            result = function(procedure.decode_argument(message.content))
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

    def _expire_calls(self) -> None:
        now = self._clock.seconds()
        late = [
            n
            for n, call in self._open_calls.items()
            if self._why_unavailable or call.until < now
        ]
        for answered in [self._open_calls.pop(number).answered for number in late]:
            text = f"the process of group {self._group} did not answer"
            answered.errback(Unanswered(text))
        if self._open_calls:
            self._expiry_timer.start(EXPIRY_CHECK_S, self._expire_calls)


class GroupConnections:
    """The RPC connections of one group's process to all others of its machine."""

    def __init__(self, clock: IReactorTime, slot_range: SlotRange) -> None:
        self.slot_range, self.groups = slot_range, range(slot_range.groups)
        self._procedures: _Procedures = {}
        self.relay_ids = count(slot_range.number, slot_range.groups)
        """Yields ids for relayed commands; they are unique on the machine."""
        self.by_group = {
            group: GroupConnection(clock, group, self._procedures)
            for group in self.groups
            if group != slot_range.number
        }
        """The connection to each other group; attach the sockets once all procedures
        are registered."""

    def serve(
        self, procedure: Procedure[_A, _R], function: Callable[[_A], _R | Awaitable[_R]]
    ) -> None:
        """Register a procedure's function; its ``KVSError`` is raised at the caller."""
        self._procedures[procedure.name] = procedure, function

    def call(
        self, group: int, procedure: Procedure[_A, _R], argument: _A
    ) -> Deferred[_R]:
        """Call the process of a group, which may be this one."""
        if group == self.slot_range.number:
            return maybeDeferred(self._procedures[procedure.name][1], argument)
        return self.by_group[group].call(procedure, argument)

    def notify(self, group: int, procedure: Procedure[_A, None], argument: _A) -> None:
        """Send a one-way call to a group; it is never refused for overload or delay."""
        if group == self.slot_range.number:
            self._procedures[procedure.name][1](argument)
        else:
            self.by_group[group].send(0, procedure.name, argument)

    def call_all(
        self, procedure: Procedure[_A, _R], argument: _A
    ) -> Deferred[list[_R]]:
        """
        Call all groups, this one too; return the results in the order of the groups.
        """
        return gather([self.call(group, procedure, argument) for group in self.groups])


def gather(calls: list[Deferred[_R]]) -> Deferred[list[_R]]:
    """Wait for all calls; return their results, or the first failure in the list."""

    def unpack(ended: list[tuple[bool, Any]]) -> Any:
        failures = (result for succeeded, result in ended if not succeeded)
        return next(failures, None) or [result for _, result in ended]

    return DeferredList(calls, consumeErrors=True).addCallback(unpack)
