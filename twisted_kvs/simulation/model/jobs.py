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
_JOB = re.compile(rb"<job (\d+)>")


def job(number: int, size: int = 0) -> bytes:
    """Return a padded element, which ``jobs_in`` finds also inside a stored value."""
    return (b"<job %d>" % number).ljust(size, b".")


def jobs_in(found: object) -> list[int]:
    """Return the numbers of the jobs in a reply or stored value, in their order."""
    if isinstance(found, list):
        return [number for one in found for number in jobs_in(one)]
    return [*map(int, _JOB.findall(found))] if isinstance(found, bytes) else []


class Act(Enum):
    """What a call does to a queue."""

    PUSH = auto()
    POP = auto()
    TAKE = auto()
    """A transaction that reads elements of a list and removes them.  Unlike a pop, it
    is not undone if its reply is lost."""
    CLEAR = auto()
    """Removes elements without reading them: DEL or LTRIM."""
    FINISH = auto()
    """The LREM of a finished job from the list to which BLMOVE had moved it."""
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
    missed: bool = False
    """Whether its reply is 0, as when LREM has found nothing to remove."""
    jobs: list[int] = field(default_factory=list)
    """The jobs in its arguments, as of a push, or else in its reply."""

    def __str__(self) -> str:
        names = " ".join([words[0].decode() for words in self.commands])
        result = self.error or ("answered" if self.answered else "no reply")
        return (
            f"{names} {self.key} {self.jobs} of client {self.connection} at "
            f"{self.node} ({self.sent:.3f} to {self.ended:.3f} s, {result})"
        )
