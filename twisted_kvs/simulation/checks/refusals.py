"""
Checks that a node refuses a request only for a reason that the guarantees name.

Each kind of error is excused by its own faults.  Most of these faults must have
affected the node that refuses.

Rules: R15, roles; R55, early answers.
"""

from __future__ import annotations

from enum import Flag, StrEnum, auto
from functools import partial

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import (
    NotServing,
    Overloaded,
    Removed,
    StorageFull,
    Unanswered,
)
from twisted_kvs.requests.second_tries import TRANSIT_S
from twisted_kvs.simulation.excuses.events import STALL_S, Cause, Timeline, Verdicts
from twisted_kvs.simulation.excuses.promises import (
    DISK_RETRY_S,
    HANDOVER,
    LARGE_READ_S,
    NO_ANSWER,
    NO_REPLICA,
    SETTLED_S,
    SILENT_S,
    SLOW_PRIMARY,
    WAITS_S,
)
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.redis_client import RefusedCommand

_NO_LATE_ANSWER = (
    *(one for one in NO_ANSWER if one not in (*SLOW_PRIMARY, Cause.SLOW_DISK)),
    Cause.STALL,
    Cause.STALLED_DISK,
)
_NO_LATE_REPLICA = tuple(one for one in NO_REPLICA if one not in SLOW_PRIMARY)
"""The faults that a Redis client does not outlast by waiting."""


class Requires(Flag):
    """What a request needs besides a running member, and so which errors it may get."""

    NOTHING = 0
    DISK = auto()
    """The request writes, and so may be refused if a disk is full."""
    ANSWER = auto()
    """
    The request must not run twice, so it gets 504 or ``UNKNOWN`` if its replica is
    silent.
    """
    REPLICA = auto()
    """
    The request depends on a stored value, so it is refused if no replica has all
    data.
    """
    MORE_GROUPS = auto()
    """
    The request's payload is from a machine with more groups, so its node may refuse
    it.
    """
    NEAR_PRIMARY = auto()
    """
    The request is a conditional HTTP write, whose limit of one second may be too short
    for a far primary.
    """
    LARGE_RESULT = auto()
    """
    The request is a large HTTP read that its node has forwarded, so it is refused if
    the result does not arrive in ``LARGE_READ_S``.
    """
    IN_A_SECOND = auto()
    """The request is an HTTP request, which does not wait for a slow primary."""
    CRDT = DISK | ANSWER
    RENEWAL = DISK | REPLICA
    DECISION = DISK | ANSWER | REPLICA


class ErrorKind(StrEnum):
    """The kinds of refusals, named by their Redis error prefixes."""

    REMOVED = "CLUSTERDOWN"
    FULL = "MISCONF"
    UNKNOWN = "UNKNOWN"
    TRY_AGAIN = "TRYAGAIN"


def kind_of(error: BaseException) -> str:
    """
    Return the ``ErrorKind`` of an HTTP or Redis error.  For an error of no such kind,
    return its Redis error prefix or the name of its class.
    """
    match error:
        case RefusedCommand():
            word = str(error).partition(" ")[0]
            # In the middle of a pipeline, TRYAGAIN is sent as BUSY.
            return ErrorKind.TRY_AGAIN if word == "BUSY" else word
        case Removed():
            return ErrorKind.REMOVED
        case StorageFull():
            return ErrorKind.FULL
        case Unanswered():
            return ErrorKind.UNKNOWN
        case NotServing() | Overloaded():
            return ErrorKind.TRY_AGAIN
    return type(error).__name__


class RefusalChecks:
    """Checks that each error which a client gets has an excuse."""

    def __init__(self, timeline: Timeline, verdicts: Verdicts) -> None:
        self._timeline, self._verdicts = timeline, verdicts

    def check(
        self, node: Name, result: object, *, sent: float, needs: Requires, what: object
    ) -> Cause | None:
        """
        Check a request's result.  Call this for successes, too: they count as cases.

        :param what: describes the request in a violation.
        :returns: the cause that excuses the error; None if the result is no error.
        :raises Violation: if nothing excuses it.
        """
        destroyed_by = self._timeline.destroyed_by
        if isinstance(result, RefusedCommand) and "has not caught up" in str(result):
            needs |= Requires.REPLICA  # Its node has waited in vain for the data.
        allowed = self._allowed(node, sent, needs)
        if isinstance(result, RefusedCommand) and "cannot be committed" in str(result):
            # Accept a full disk at any node: the request needs early-answered writes on
            # disk, and any node may be their primary.
            full = self._timeline.find((Cause.FULL_PENDING,), since=sent - DISK_RETRY_S)
            allowed[ErrorKind.FULL] = allowed[ErrorKind.FULL] or full
        if isinstance(result, Overloaded) and not allowed[ErrorKind.TRY_AGAIN]:
            # A busy node refuses only HTTP requests; a Redis client waits for it.
            busy = self._timeline.find((Cause.BUSY,), since=sent)
            allowed[ErrorKind.TRY_AGAIN] = busy
        part = "decisions" if needs & (Requires.ANSWER | Requires.REPLICA) else "plain"
        self._verdicts.judges(
            f"answers: {part}", next(filter(None, allowed.values()), None)
        )
        if not isinstance(result, BaseException):
            return None
        cause = allowed.get(kind := kind_of(result)) or destroyed_by
        if cause is None or kind not in allowed:
            raise Violation("answers", f"{node} refused {what}: {result}")
        return cause

    def _allowed(
        self, node: Name, sent: float, needs: Requires
    ) -> dict[str, Cause | None]:
        """Return for each kind of error the cause, if any, that would excuse it."""
        find = partial(self._timeline.find, clients=[node])
        full = unknown = None
        retry = find((Cause.STOP, Cause.JOINING), since=sent, node=node)
        if Requires.MORE_GROUPS in needs:
            retry = Cause.SPLIT
        if Requires.DISK in needs:
            # Look further back after a pause: a suspended process learns late that
            # there is room again.
            since = self._timeline.awake_since(node, sent - DISK_RETRY_S)
            slow = find((Cause.SLOW_DISK,), since=sent - DISK_RETRY_S, node=node)
            # A slow disk delays the commit that fails, and the one that finds room.
            since -= 2 * STALL_S if slow else 0.0
            full = find((Cause.FULL_DISK,), since=since, node=node)
            # A proxy passes on the refusal if no replica has room.
            full = full or self._timeline.on_all_replicas(
                Cause.FULL_DISK, node, since=since
            )
            paused = find((Cause.PAUSE,), since=sent, node=node)
            retry = retry or find((Cause.STALL,), since=sent, node=node)
            # A write that is in the log outlasts its failed commit.
            unknown = slow or paused or find((Cause.FULL_PENDING,), since=sent)
        is_hurried = Requires.IN_A_SECOND in needs
        if Requires.DISK in needs and not is_hurried:
            # A restart forgets whether the first try has run, and been overwritten.
            unknown = unknown or find((Cause.KILL,), since=sent - TRANSIT_S)
        if Requires.ANSWER in needs:
            no_answer = NO_ANSWER if is_hurried else _NO_LATE_ANSWER
            unknown = unknown or find(no_answer, since=sent - SILENT_S)
        if Requires.REPLICA in needs:
            no_replica = NO_REPLICA if is_hurried else _NO_LATE_REPLICA
            retry = retry or find(no_replica, since=sent - SETTLED_S)
        if Requires.LARGE_RESULT in needs and self._timeline.now - sent >= LARGE_READ_S:
            retry = retry or find(NO_ANSWER, since=sent)
        if Requires.DISK in needs and self._timeline.now - sent >= WAITS_S:
            unknown = unknown or find(NO_REPLICA, since=sent - SETTLED_S)
        if (
            Requires.NEAR_PRIMARY in needs
            and self._timeline.far_s
            and not self._timeline.is_near_steady_primary(node, since=sent - SETTLED_S)
        ):
            handover = find(HANDOVER, since=sent - SETTLED_S)
            retry, unknown = retry or handover, unknown or handover
        removed = find((Cause.REMOVED,), since=sent, node=node)
        any_full = full or find((Cause.FULL_DISK,), since=sent)
        if Requires.DISK in needs and (any_full or retry or removed):
            # The last try was refused, but a silent replica may have written.
            unknown = unknown or find(NO_ANSWER, since=sent - SILENT_S)
            # A primary that stops cannot tell if its successor has its failed commit.
            for name in self._timeline.affected_nodes(Cause.STOP, since=sent):
                unknown = unknown or find((Cause.FULL_DISK,), since=sent, node=name)
        return {
            ErrorKind.REMOVED: removed,
            ErrorKind.FULL: full,
            ErrorKind.UNKNOWN: unknown,
            ErrorKind.TRY_AGAIN: retry,
        }
