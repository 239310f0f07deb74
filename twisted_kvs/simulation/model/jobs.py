"""The record of what the producers and consumers of a simulation have sent and got."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass, field
from enum import Enum, auto

from twisted_kvs.core.causality import Name

QUEUE, LINE, MOVED, SCORED = "queue", "line", "moved", "scored"
"""The keys: a list with a backlog, a mostly empty one, the target of moves, and a
sorted set."""
_JOB = re.compile(rb"<job (\d+)>")


def job(number: int, size: int = 0) -> bytes:
    """Return an element that ``jobs_in`` recognizes, also inside a stored value."""
    return (b"<job %d>" % number).ljust(size, b".")


def jobs_in(found: object) -> list[int]:
    """Return the numbers of the elements in a reply or stored value, in their order."""
    if isinstance(found, list):
        return [number for one in found for number in jobs_in(one)]
    return [*map(int, _JOB.findall(found))] if isinstance(found, bytes) else []


class Act(Enum):
    """What a command or transaction does to a queue."""

    PUSH = auto()
    POP = auto()
    TAKE = auto()
    """Reads elements and removes them in one transaction, which has no receipt."""
    CLEAR = auto()
    """Removes elements without reading them."""
    FINISH = auto()
    """Removes an element that its client has moved."""
    READ = auto()


@dataclass(eq=False, slots=True)
class QueueCall:
    """One command or transaction of a producer or consumer, with its reply."""

    act: Act
    key: str
    commands: list[list[bytes]] = field(repr=False)
    left: bool = True
    """The end of the list that the call uses."""
    timeout_s: float | None = None
    """How long the call may block; None if it does not."""
    connection: int = 0
    node: Name | None = None
    sent: float = 0.0
    ended: float = math.inf
    """When the reply came, or the connection was closed."""
    answered: bool = False
    """Whether the call has got a reply that is no error."""
    error: str = ""
    missed: bool = False
    """Whether the reply is 0: the call has found nothing to remove."""
    jobs: list[int] = field(default_factory=list)
    """The elements in the arguments, or else in the reply."""

    def __str__(self) -> str:
        names = " ".join([words[0].decode() for words in self.commands])
        result = self.error or ("answered" if self.answered else "no reply")
        return (
            f"{names} {self.key} {self.jobs} of client {self.connection} at "
            f"{self.node} ({self.sent:.3f} to {self.ended:.3f} s, {result})"
        )
