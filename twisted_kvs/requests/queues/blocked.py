"""Tracks this node's clients that are blocked in ``BLPOP`` or the like (R44)."""

from __future__ import annotations

from itertools import count
from typing import Protocol

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.errors import Overloaded
from twisted_kvs.core.messages.peer import Served, ServedAnswer
from twisted_kvs.core.messages.requests import Ticket
from twisted_kvs.core.payload import Payload

BLOCKED_MAX = 5000
"""How many clients of one node may be blocked in ``BLPOP`` or the like at once."""
RENEW_S, RENEWALS_PER_S = 1.0, 200
"""The interval at which a node resends each blocked command (``BLPOP`` or the like) to
the primary, and the limit for all such renewals per second, which stretches the
interval if many clients are blocked."""


class Blocked(Protocol):
    """A client's blocking command, such as ``BLPOP``, that waits for an element."""

    def serve(self, outcome: bytes, past: Payload) -> None:
        """
        End the wait of a blocked command with the encoded reply that the primary has
        sent.  ``past`` is a causal payload that covers the command's writes.
        """

    def wake(self) -> None:
        """Send this blocked command (``BLPOP`` or the like) to the primary again."""


class BlockedClients:
    """
    The blocked commands (``BLPOP`` or the like) of this node's clients, indexed by
    ticket: the cluster-wide id under which the primary sends a command's reply.
    """

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._numbers = count(1)
        self._blocked: dict[Ticket, Blocked] = {}

    def __len__(self) -> int:
        return len(self._blocked)

    @property
    def renew_s(self) -> float:
        """
        The interval at which each blocked command (``BLPOP`` or the like) is resent to
        the primary; it grows if many clients are blocked.
        """
        return max(RENEW_S, len(self) / RENEWALS_PER_S)

    def add(self, blocked: Blocked) -> Ticket:
        """
        Register a new blocking command, such as ``BLPOP``, and return its cluster-wide
        id (ticket); pass that to ``remove`` when the command ends.
        """
        if len(self) >= BLOCKED_MAX:
            raise Overloaded(
                f"the limit for the blocked clients of a node is {BLOCKED_MAX}; "
                "connect "
                "some workers to another node"
            )
        ticket = Ticket(self._runtime.me, self._runtime.boot_id, next(self._numbers))
        self._blocked[ticket] = blocked
        return ticket

    def remove(self, ticket: Ticket) -> None:
        del self._blocked[ticket]

    def wake_all(self) -> None:
        """Send all blocked commands to a new primary, the longest waiting first."""
        for blocked in list(self._blocked.values()):
            blocked.wake()

    def answer(self, served: Served) -> ServedAnswer:
        """
        Pass the replies that the primary has sent to this node's blocked clients.  A
        pop for a client that has left is never confirmed, so the primary undoes it.
        """
        for ticket, outcome in served.outcomes:
            if blocked := self._blocked.get(ticket):
                blocked.serve(outcome, Payload(served.vector, served.lamport))
        return ServedAnswer(self._runtime.boot_id)
