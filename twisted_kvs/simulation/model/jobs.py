"""The record of what the producers and consumers of job queues have sent and got."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass, field
from enum import Enum, auto

from twisted_kvs.core.causality import Name

QUEUE, LINE, MOVED, SCORED = "queue", "line", "moved", "scored"
"""The keys: a list with a backlog, a mostly empty list, the destination of BLMOVE, and
a sorted set."""
ID_KEYS = "id.counter", "id.hash"
"""The keys in ``KVS_ID_KEYS``."""
STREAM = "stream"
"""The prefix of each stream's key."""
_ENTRY_ID = re.compile(rb"\d+-\d+")
_JOB = re.compile(rb"<job (\d+)>")


def job(number: int, size: int = 0) -> bytes:
    """Return a padded element, which ``jobs_in`` finds also inside a stored value."""
    return (b"<job %d>" % number).ljust(size, b".")


def jobs_in(value: object) -> list[int]:
    """Return the numbers of the jobs in a reply or stored value, in their order."""
    if isinstance(value, list):
        return [number for one in value for number in jobs_in(one)]
    return [*map(int, _JOB.findall(value))] if isinstance(value, bytes) else []


class Act(Enum):
    """What a call does to a queue."""

    PUSH = auto()
    POP = auto()
    TAKE = auto()
    """A transaction that reads elements of a list and removes them.  Unlike a pop, it
    is not undone if its reply is lost."""
    CLEAR = auto()
    """Removes elements without reading them: DEL or LTRIM.  Or XGROUP DESTROY."""
    FINISH = auto()
    """The LREM of a finished job from the list to which BLMOVE had moved it."""
    CREATE = auto()
    """Creates a consumer group."""
    CLAIM = auto()
    ACK = auto()
    READ = auto()
    COUNT = auto()
    """Takes an id from a counter."""


@dataclass(eq=False, slots=True)
class QueueCall:
    """One command or transaction of a producer or consumer, with its reply."""

    act: Act
    key: str
    commands: list[list[bytes]] = field(repr=False)
    left: bool = True
    """Whether it uses the left end of the list."""
    timeout_s: float | None = None
    """Infinity if it waits forever; None if it does not block."""
    connection: int = 0
    node: Name | None = None
    sent: float = 0.0
    ended: float = math.inf
    """When it got its reply, or its connection was closed."""
    answered: bool = False
    """Whether it has got a reply that is no error."""
    error: str = ""
    reply: object = None
    """The reply to its last command."""
    missed: bool = False
    """Whether its reply is 0, as when LREM has found nothing to remove."""
    jobs: list[int] = field(default_factory=list)
    """The jobs in its arguments; if these have none, the jobs in its reply."""

    def __str__(self) -> str:
        names = " ".join([words[0].decode() for words in self.commands])
        result = self.error or ("answered" if self.answered else "no reply")
        return (
            f"{names} {self.key} {self.jobs or ids_in(self)} of client "
            f"{self.connection} at {self.node} "
            f"({self.sent:.3f} to {self.ended:.3f} s, {result})"
        )


def ids_in(call: QueueCall) -> list[str]:
    """Return the ids of the stream entries that a call has got, or acknowledges."""

    def within(value: object) -> list[str]:
        if isinstance(value, list):
            return [entry for one in value for entry in within(one)]
        if isinstance(value, bytes) and _ENTRY_ID.fullmatch(value):
            return [value.decode()]
        return []

    if call.act is Act.CLAIM and isinstance(call.reply, list):
        return within(call.reply[1])
    return within(call.commands if call.act is Act.ACK else call.reply)
