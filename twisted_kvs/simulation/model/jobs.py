"""The record of what the producers and consumers of a simulation have sent and got."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass, field
from enum import Enum, auto

from twisted_kvs.core.causality import Name

QUEUE, LINE, MOVED, SCORED = "queue", "line", "moved", "scored"
"""The keys of simulated job queues: a list with a backlog, a mostly empty list, the
destination list of BLMOVE, and a sorted set."""
_JOB = re.compile(rb"<job (\d+)>")


def job(number: int, size: int = 0) -> bytes:
    """
    Return the numbered element of a simulated job queue, padded to ``size`` bytes.
    ``jobs_in`` recognizes it, also inside a stored value.
    """
    return (b"<job %d>" % number).ljust(size, b".")


def jobs_in(found: object) -> list[int]:
    """
    Return the numbers of the job queue elements in a reply or stored value.  They keep
    their order.
    """
    if isinstance(found, list):
        return [number for one in found for number in jobs_in(one)]
    return [*map(int, _JOB.findall(found))] if isinstance(found, bytes) else []


class Act(Enum):
    """What a simulated client's Redis command or transaction does to a job queue."""

    PUSH = auto()
    POP = auto()
    TAKE = auto()
    """A transaction that reads elements of a list and removes them.  Unlike a pop, it
    is not undone if its reply is lost."""
    CLEAR = auto()
    """A command that removes elements of a list without reading them: DEL or LTRIM."""
    FINISH = auto()
    """The LREM with which a consumer removes a finished job from the list to which it
    had moved the job with BLMOVE."""
    READ = auto()


@dataclass(eq=False, slots=True)
class QueueCall:
    """
    One Redis command or transaction of a simulated producer or consumer of a job queue,
    with its reply.
    """

    act: Act
    key: str
    commands: list[list[bytes]] = field(repr=False)
    left: bool = True
    """Whether this Redis command uses the left end of a job queue's list, as LPUSH and
    LPOP do, rather than the right one."""
    timeout_s: float | None = None
    """The timeout in seconds of a blocking call such as BLPOP, infinity if it waits
    forever; None if the call does not block."""
    connection: int = 0
    node: Name | None = None
    sent: float = 0.0
    ended: float = math.inf
    """The simulated time at which this command on a job queue got its reply, or its
    connection was closed; infinity until then."""
    answered: bool = False
    """Whether this command on a job queue has got a reply that is no error."""
    error: str = ""
    missed: bool = False
    """Whether this command on a job queue, such as LREM, has got the reply 0: it has
    found nothing to remove."""
    jobs: list[int] = field(default_factory=list)
    """The numbers of the jobs that this Redis command sends as arguments, as a push
    does, or else of those in its reply, as for a pop."""

    def __str__(self) -> str:
        names = " ".join([words[0].decode() for words in self.commands])
        result = self.error or ("answered" if self.answered else "no reply")
        return (
            f"{names} {self.key} {self.jobs} of client {self.connection} at "
            f"{self.node} ({self.sent:.3f} to {self.ended:.3f} s, {result})"
        )
