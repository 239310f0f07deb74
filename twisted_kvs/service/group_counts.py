"""
Diagnose members that seem dead because they have another ``KVS_GROUPS``.

Machines with different numbers of groups cannot read each other's messages, which looks
like a wrong secret or a closed port.  But the public port of each machine reports its
number of groups in a header.

Invariants: only silent members, seeds, and a node that could not be added are asked.
The answer is not signed, so it changes only what operators are told.

Rule: G8, split.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from typing import Any, Never, TypeAlias

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.error import ConnectError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import BadRequest, PeerError, PeerUnreachable
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.core.messages.peer import Hello, Join, PeerRequest
from twisted_kvs.core.names import split_name
from twisted_kvs.metrics import Metric, gauge
from twisted_kvs.peers.api import PeerTransport, Reply
from twisted_kvs.peers.sockets.addresses import AddressBook, thread_lookup
from twisted_kvs.peers.sockets.certificates import Certificates
from twisted_kvs.peers.sockets.tls import OneProtocol, TlsFailed, connect_secured
from twisted_kvs.slots import SlotRange

LOOK_S = 2.0
ASK_INTERVAL_S = 20.0
"""How often a member that stays unreachable is asked for its number of groups."""
LOG_INTERVAL_S = 60.0
ASK_TIMEOUT_S = 3.0
"""Timeout for asking a machine for its number of groups.  The machine waits for each of
its processes before it answers."""
ADDING_TIMEOUT_S = 0.5
"""
Timeout for asking a node for its number of groups after adding it has failed.
``update_view`` must answer within one second, and this much remains after its probe.
"""
ANSWER_BYTES_MAX = 4096

_HEADER = re.compile(rb"\r\nKVS-Groups: ([0-9]{1,2});", re.IGNORECASE)
AskCount: TypeAlias = Callable[[Name], Coroutine[Any, Any, int | None]]
"""Returns how many groups a machine has; None if no machine answers."""


class GroupCounts:
    """Finds unreachable members whose number of groups differs from this machine's."""

    _log = Logger()

    def __init__(
        self, slot_range: SlotRange, clock: IReactorTime, ask: AskCount
    ) -> None:
        self.slot_range, self._clock, self._ask = slot_range, clock, ask
        self.own = range(slot_range.number, slot_range.number + 1)
        """The groups for which this process answers without asking another."""
        self.others: dict[Name, int] = {}
        """The unreachable members and seeds that have another number of groups, with
        that number."""
        self._ask_at: dict[Name, float] = {}
        self._log_at: dict[Name, float] = {}

    def ask_silent_members(self, members: Members) -> None:
        """Ask unreachable members for their number of groups; call every ``LOOK_S``."""
        now, silent = self._clock.seconds(), members.peers - members.alive()
        if members.joining:
            silent = frozenset(members.seeds.names)
        for table in self.others, self._ask_at, self._log_at:
            for name in table.keys() - silent:
                del table[name]
        for name in sorted(silent):
            # Do not ask in the first call: most seeds have answered by the next call.
            if now >= self._ask_at.setdefault(name, now + LOOK_S / 2):
                self._ask_at[name] = now + ASK_INTERVAL_S
                self._ask_count(name, ASK_TIMEOUT_S).addCallback(
                    self._record_count, name
                )

    def _ask_count(self, name: Name, limit_s: float) -> Deferred[int | None]:
        reply = ensureDeferred(self._ask(name))
        return reply.addTimeout(limit_s, self._clock, lambda *_: None)

    def _record_count(self, count: int | None, name: Name) -> None:
        if count is None or count == self.slot_range.groups or name not in self._ask_at:
            self.others.pop(name, None)
            return
        self.others[name], now = count, self._clock.seconds()
        if now >= self._log_at.get(name, now):
            self._log_at[name] = now + LOG_INTERVAL_S
            self._log.warn(
                "{problem}; they exchange no data until both have the greater number",
                problem=self.explain(name, count),
            )

    def explain(self, name: Name, count: int) -> str:
        """Return the error text for a machine that has another number of groups."""
        mine = self.slot_range.groups
        return f"{name} has KVS_GROUPS={count}, but this machine has KVS_GROUPS={mine}"

    def explain_refusal(self, refused: Failure, name: Name) -> Deferred[Never]:
        """Re-raise a failure to add a node, naming a ``KVS_GROUPS`` mismatch if any."""

        def refuse(count: int | None) -> Never:
            if count is None or count == self.slot_range.groups == 1:
                refused.raiseException()
            if count == self.slot_range.groups:
                raise BadRequest(
                    f"{refused.value} (if {name} is the port of one group, name the "
                    "IPPORT of its machine)"
                )
            raise BadRequest(
                f"{name} cannot be added: {self.explain(name, count)}; all machines "
                "need the same number"
            )

        refused.trap(BadRequest)
        return self._ask_count(name, ADDING_TIMEOUT_S).addCallback(refuse)

    def metrics(self) -> Iterator[Metric]:
        yield gauge("kvs_groups", "Groups of this machine.", self.slot_range.groups)
        yield gauge(
            "kvs_group_count_mismatches",
            "Members that are silent because they have another number of groups.",
            len(self.others),
        )


class ExplainingTransport:
    """
    Wraps a ``PeerTransport``: failed probes and joins name a ``KVS_GROUPS`` mismatch.
    """

    def __init__(self, transport: PeerTransport, counts: GroupCounts) -> None:
        self._transport, self._counts = transport, counts

    def ask(
        self,
        peer: Name,
        request: PeerRequest,
        *,
        connect_s: float,
        total_s: float,
        version: int = PROTOCOL_VERSION,
    ) -> Deferred[Reply]:
        reply = self._transport.ask(
            peer, request, connect_s=connect_s, total_s=total_s, version=version
        )
        # Report probes and joins as never sent, which is safe: they are repeated until
        # they succeed.
        if peer in self._counts.others and isinstance(request, Hello | Join):
            problem = self._counts.explain(peer, self._counts.others[peer])
            reply.addErrback(_unreachable, problem)
        return reply

    def close(self) -> Deferred[None]:
        return self._transport.close()


def _unreachable(failure: Failure, problem: str) -> Failure:
    return Failure(PeerUnreachable(problem)) if failure.check(PeerError) else failure


class PublicPorts:
    """
    Asks other machines' HTTP ports for their number of groups, with TLS if set up.
    """

    def __init__(self, reactor: Any, certificates: Certificates | None) -> None:
        self._reactor, self._certificates = reactor, certificates
        self._addresses = AddressBook(reactor, lookup=thread_lookup(reactor))

    async def ask(self, name: Name) -> int | None:
        """
        Return a machine's number of groups; None if no node answers.

        There is no timeout; the caller may cancel.
        """
        host, port = split_name(name)
        with suppress(PeerUnreachable):
            for address in await self._addresses.find(host):
                with suppress(ConnectError, OSError, TlsFailed):
                    probe = await self._connect(address, port)
                    return _count_in(await probe.ask(name))
        return None

    async def _connect(self, address: str, port: int) -> _LivenessRequest:
        kind = TCP6ClientEndpoint if ":" in address else TCP4ClientEndpoint
        endpoint = kind(self._reactor, address, port, timeout=ASK_TIMEOUT_S)
        if (certificates := self._certificates) is not None:
            try:
                probe = _LivenessRequest()
                await connect_secured(endpoint, probe, certificates.client())
            except TlsFailed:
                if certificates.files.required:
                    raise
            else:
                return probe
        probe = _LivenessRequest()
        await endpoint.connect(OneProtocol(probe))
        return probe


class _LivenessRequest(Protocol):
    """Sends ``GET /health/live``, and reads the beginning of the answer."""

    transport: Any

    def __init__(self) -> None:
        self._data = b""
        self._ended: Deferred[bytes] = Deferred()

    async def ask(self, name: Name) -> bytes:
        request = f"GET /health/live HTTP/1.0\r\nHost: {name}\r\n\r\n"
        self.transport.write(request.encode())
        try:
            return await self._ended
        finally:
            self.transport.abortConnection()

    def dataReceived(self, data: bytes) -> None:
        self._data += data[: ANSWER_BYTES_MAX - len(self._data)]
        if len(self._data) == ANSWER_BYTES_MAX:
            self.connectionLost()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if not self._ended.called:
            self._ended.callback(self._data)


def _count_in(answer: bytes) -> int | None:
    head, _, body = answer.partition(b"\r\n\r\n")
    if match := _HEADER.search(head):
        return int(match[1])
    # A node with one group sends no such header, but neither does another program at
    # this port: the body tells them apart.
    return 1 if b'"live":true' in body else None
